// dskit-ring-bench measures look-ups in dskit's ring and changes of it, through its public methods, for
// `cargo bench --bench ring`; benches/ring/annulus.rs does the same with ours. It prints one line of JSON and
// ends. Times are in nanoseconds.
package main

import (
	"flag"

	"annulus/interop/measure"
)

func main() {
	instances := flag.Int("instances", 1000, "instances in the ring")
	tokens := flag.Int("tokens", 128, "tokens of each")
	flag.Parse()

	bytes := bytesOfRing(*instances, *tokens)
	desc := measure.Ring(*instances, *tokens)
	one, other := newReader(desc), newReader(desc)
	figures := lookUps(one, other)
	chooseShards(figures, desc, one)
	lookUpPartitions(figures, desc)
	figures["changed"] = updates(one, desc, withoutOne(desc))
	figures["heartbeat"] = updates(one, desc, withHeartbeat(desc))
	figures["bytes_per_token"] = bytes / float64(*instances**tokens)
	measure.Answer(figures)
}
