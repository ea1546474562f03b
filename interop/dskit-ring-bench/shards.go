package main

import (
	"context"
	"runtime"
	"strconv"
	"strings"

	"github.com/grafana/dskit/ring"

	"annulus/interop/measure"
)

const (
	// shardSize is how many instances a tenant gets.
	shardSize = 15
	// tenants whose shards are asked for again and again.
	tenants = 1000
)

// batch is calls that answer at once to all owners of so many keys.
func batch(r *reader, count uint32) float64 {
	all := make([]uint32, count)
	for i := range all {
		all[i] = measure.Scramble(keys + uint32(i))
	}
	call := func(ring.InstanceDesc, []int) error { return nil }
	return measure.Nanos(measure.Nothing, func(struct{}) {
		measure.Check(ring.DoBatchWithOptions(context.Background(), ring.Write, r.ring, all, call, ring.DoBatchOptions{}))
	})
}

// manyTenants returns a large number of tenants for instances with this many tokens.
func manyTenants(tokens int) int {
	if tokens > 128 {
		return 10_000
	}
	return 20_000
}

// cacheShards computes the shards of count tenants, and returns their names.
func cacheShards(r *reader, count int) []string {
	names := make([]string, count)
	for i := range names {
		names[i] = "tenant-" + strconv.Itoa(i)
		r.ring.ShuffleShard(names[i], shardSize)
	}
	return names
}

// randomTenants returns the nanoseconds per lookup in the cached shard of a random one of count tenants.
func randomTenants(desc *ring.Desc, count int) float64 {
	r := newReader(desc)
	names := cacheShards(r, count)
	instances, hosts, zones := ring.MakeBuffersForGet()
	return measure.Nanos(measure.Nothing, func(struct{}) {
		first := freshKeys()
		for number := first; number < first+lookups; number++ {
			key := measure.Scramble(number)
			shard := r.ring.ShuffleShard(names[measure.Scramble(key)%uint32(count)], shardSize)
			_, err := shard.Get(key, ring.Write, instances, hosts, zones)
			measure.Check(err)
		}
	}) / lookups
}

// kibOfShards returns the memory that a ring gains from caching the shards of count tenants.
func kibOfShards(desc *ring.Desc, count int) float64 {
	r := newReader(desc)
	before := heap()
	cacheShards(r, count)
	bytes := heap() - before
	runtime.KeepAlive(r)
	return bytes / 1024
}

func chooseShards(figures map[string]float64, desc *ring.Desc, remembering *reader) {
	names := make([]string, 16*tenants)
	for i := range names {
		names[i] = "tenant-" + strconv.Itoa(i)
	}
	shard := func(r *reader, names []string) float64 {
		next := 0
		return measure.Nanos(measure.Nothing, func(struct{}) {
			r.ring.ShuffleShard(names[next%len(names)], shardSize)
			next++
		})
	}
	forgetful := newReaderWith(desc, true)
	figures["shard_chosen"] = shard(forgetful, names)
	for _, name := range names[:tenants] {
		remembering.ring.ShuffleShard(name, shardSize)
	}
	figures["shard_known"] = shard(remembering, names[:tenants])

	one := remembering.ring.ShuffleShard(names[0], shardSize)
	instances, hosts, zones := ring.MakeBuffersForGet()
	figures["shard_get"] = measure.Nanos(measure.Nothing, func(struct{}) {
		for key := keys; key < keys+lookups; key++ {
			_, err := one.Get(measure.Scramble(key), ring.Write, instances, hosts, zones)
			measure.Check(err)
		}
	}) / lookups

	figures["tenant_get"] = measure.Nanos(measure.Nothing, func(struct{}) {
		first := freshKeys()
		for key := first; key < first+tenants; key++ {
			shard := remembering.ring.ShuffleShard(names[key%tenants], shardSize)
			_, err := shard.Get(measure.Scramble(key), ring.Write, instances, hosts, zones)
			measure.Check(err)
		}
	}) / tenants

	figures["batch_100"] = batch(remembering, 100)
	figures["batch_5000"] = batch(remembering, 5000)

	sum := uint64(0)
	for number, name := range names[:tenants] {
		set, err := remembering.ring.ShuffleShard(name, shardSize).GetAllHealthy(ring.Reporting)
		measure.Check(err)
		for _, instance := range set.Instances {
			index, err := strconv.ParseUint(strings.TrimPrefix(instance.Id, "ingester-"), 10, 32)
			measure.Check(err)
			sum += uint64(measure.Scramble(uint32(number)<<16 ^ uint32(index)))
		}
	}
	figures["shards"] = float64(sum)
}
