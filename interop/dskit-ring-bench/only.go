package main

import (
	"fmt"
	"strconv"

	"github.com/grafana/dskit/ring"

	"annulus/interop/measure"
)

// countedTenants is small, because computing shards is slow under valgrind and would add noise to the baseline.
const countedTenants = 16

// runOnly makes one kind of call count times, for counting instructions. The setup is the same for every kind, so a
// run with a count of 0 is the baseline of all of them.
func runOnly(desc *ring.Desc, name string, count uint32) {
	r, all := newReader(desc), partitions(desc, 0)
	names := make([]string, countedTenants)
	for i := range names {
		names[i] = "tenant-" + strconv.Itoa(i)
		r.ring.ShuffleShard(names[i], shardSize)
		_, err := all.ShuffleShard(names[i], shardSize)
		measure.Check(err)
	}
	shard := r.ring.ShuffleShard(names[0], shardSize)
	instances, hosts, zones := ring.MakeBuffersForGet()
	for number := keys; number < keys+count; number++ {
		var err error
		switch name {
		case "get":
			_, err = r.ring.Get(measure.Scramble(number), ring.Write, instances, hosts, zones)
		case "shard_known":
			r.ring.ShuffleShard(names[number%countedTenants], shardSize)
		case "tenant_get":
			shard := r.ring.ShuffleShard(names[number%countedTenants], shardSize)
			_, err = shard.Get(measure.Scramble(number), ring.Write, instances, hosts, zones)
		case "shard_get":
			_, err = shard.Get(measure.Scramble(number), ring.Write, instances, hosts, zones)
		case "partition_get":
			_, err = all.ActivePartitionForKey(measure.Scramble(number))
		case "partition_shard_known":
			_, err = all.ShuffleShard(names[number%countedTenants], shardSize)
		default:
			err = fmt.Errorf("unknown call %q", name)
		}
		measure.Check(err)
	}
}
