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
	memory := flag.Bool("memory", false, "measure only the memory of the ring and its shards")
	only := flag.String("only", "", "make only this call, without timing it")
	count := flag.Uint("count", 0, "number of calls with -only")
	flag.Parse()

	if *memory {
		measure.Answer(map[string]float64{
			"bytes_per_token": bytesOfRing(*instances, *tokens) / float64(*instances**tokens),
			"few_tenants":     kibOfShards(measure.Ring(*instances, *tokens), tenants),
			"many_tenants":    kibOfShards(measure.Ring(*instances, *tokens), manyTenants(*tokens)),
		})
		return
	}
	desc := measure.Ring(*instances, *tokens)
	if *only != "" {
		runOnly(desc, *only, uint32(*count))
		return
	}
	one := newReader(desc)
	figures := lookUps(one)
	chooseShards(figures, desc, one)
	lookUpPartitions(figures, desc)
	figures["changed"] = updates(one, desc, withoutOne(desc))
	figures["heartbeat"] = updates(one, desc, withHeartbeat(desc))
	// These come last, because their shards stay in memory and would slow the garbage collector down.
	figures["few_tenants"] = randomTenants(desc, tenants)
	figures["many_tenants"] = randomTenants(desc, manyTenants(*tokens))
	measure.Answer(figures)
}
