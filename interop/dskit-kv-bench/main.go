// dskit-kv-bench is dskit's side of two benches.
//
// As it is, it stands beside `cargo bench --bench kv`: N nodes with dskit's memberlist store in one process, under the
// heartbeats of a ring (benches/kv/fleet.rs does the same with ours). With -values it times what dskit does with the
// value of a ring, for the bench kv_values. It prints lines of JSON and ends.
package main

import (
	"flag"
	"time"

	"annulus/interop/measure"
)

func main() {
	values := flag.Bool("values", false, "time operations on values instead")
	instances := flag.Int("instances", 1000, "instances in the ring")
	nodes := flag.Int("nodes", 20, "nodes")
	windows := flag.Int("windows", 3, "number of windows, each reported as one line of JSON")
	seconds := flag.Int("seconds", 5, "length of a window")
	beat := flag.Duration("beat", 5*time.Second, "time between the heartbeats of an instance")
	rings := flag.Bool("rings", false, "every node keeps a ring for look-ups, instead of only watching the key")
	port := flag.Int("port", 0, "port of the first node")
	mixed := flag.Bool("mixed", false, "the other side joins, and writes every other instance")
	flag.Parse()
	if *values {
		measure.Answer(timeValues(*instances))
		return
	}
	before := measure.ResidentKB()
	fleet := start(*nodes, *instances, *port, *rings, *mixed)
	fleet.measure(*instances, *beat, *windows, time.Duration(*seconds)*time.Second, before)
}
