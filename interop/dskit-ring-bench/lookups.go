package main

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/grafana/dskit/ring"

	"annulus/interop/measure"
)

const (
	// lookups that are timed together.
	lookups = 20_000
	// threadLookups is the same for each of two threads: long beside their start.
	threadLookups = 20_000
	// threadRuns is how often two threads run.
	threadRuns = 7
	// sample is the number of keys of which both sides name the owners.
	sample = 1 << 16
	// keys begin here. Tokens come from smaller numbers, so no key is one.
	keys = uint32(1) << 31
)

func lookUps(one *reader) map[string]float64 {
	get := measure.Nanos(measure.Nothing, func(struct{}) { lookUp(one, lookups) }) / lookups
	two := twoThreads(one)
	return map[string]float64{
		"get":             get,
		"get_chained":     measure.Nanos(measure.Nothing, func(struct{}) { lookUpChained(one) }) / lookups,
		"get_two_threads": two,
		"get_scaling":     2 * get / two,
		"healthy_set": measure.Nanos(measure.Nothing, func(struct{}) {
			_, err := one.ring.GetReplicationSetForOperation(ring.Read)
			measure.Check(err)
		}),
		"owners": owners(one),
	}
}

// freshKeys is where the keys of a run begin. With the same ones each time, caches would hold all that they need.
func freshKeys() uint32 { return keys + rand.Uint32N(1<<30) }

// lookUp asks for keys that the processor can look up side by side.
func lookUp(r *reader, count uint32) {
	instances, hosts, zones := ring.MakeBuffersForGet()
	first := freshKeys()
	for key := first; key < first+count; key++ {
		_, err := r.ring.Get(measure.Scramble(key), ring.Write, instances, hosts, zones)
		measure.Check(err)
	}
}

// lookUpChained asks for keys that are known only when the owner of the last one is.
func lookUpChained(r *reader) {
	instances, hosts, zones := ring.MakeBuffersForGet()
	key := freshKeys()
	for range lookups {
		set, err := r.ring.Get(measure.Scramble(key), ring.Write, instances, hosts, zones)
		measure.Check(err)
		key += uint32(len(set.Instances[0].Id))
	}
}

// twoThreads is how long a look-up takes while two threads look up at the same time.
func twoThreads(r *reader) float64 {
	times := make([]float64, threadRuns)
	for run := range times {
		var ready, done sync.WaitGroup
		ready.Add(2)
		began := time.Now()
		for range 2 {
			done.Go(func() {
				ready.Done()
				ready.Wait()
				lookUp(r, threadLookups)
			})
		}
		done.Wait()
		times[run] = float64(time.Since(began)) / threadLookups
	}
	return measure.Quantile(times, 0.5)
}

// owners is a sum that is the same only where the owners of all sampled keys are.
func owners(r *reader) float64 {
	sum := uint64(0)
	for number := keys; number < keys+sample; number++ {
		key := measure.Scramble(number)
		set, err := r.ring.Get(key, ring.Write, nil, nil, nil)
		measure.Check(err)
		for _, instance := range set.Instances {
			index, err := strconv.ParseUint(strings.TrimPrefix(instance.Id, "ingester-"), 10, 32)
			measure.Check(err)
			sum += uint64(measure.Scramble(key ^ uint32(index)))
		}
	}
	return float64(sum)
}
