package main

import (
	"github.com/grafana/dskit/ring"

	"annulus/interop/measure"
)

// timeValues times what a store does with the value of a ring, in nanoseconds.
func timeValues(instances int) map[string]float64 {
	full, codec := measure.Ring(instances, tokens), ring.GetCodec()
	encoded, err := codec.Encode(full)
	measure.Check(err)
	decoded, err := codec.Decode(encoded)
	measure.Check(err)
	equal := decoded.(*ring.Desc)
	merge := func(into, update *ring.Desc) {
		_, err := into.Merge(update, false)
		measure.Check(err)
	}
	figures := map[string]float64{
		"merge_equal":  measure.Nanos(measure.Nothing, func(struct{}) { merge(equal, full) }),
		"merge_empty":  measure.Nanos(ring.NewDesc, func(empty *ring.Desc) { merge(empty, full) }),
		"clone":        measure.Nanos(measure.Nothing, func(struct{}) { full.Clone() }),
		"encode":       measure.Nanos(measure.Nothing, func(struct{}) { _, _ = codec.Encode(full) }),
		"decode":       measure.Nanos(measure.Nothing, func(struct{}) { _, _ = codec.Decode(encoded) }),
		"encoded_size": float64(len(encoded)),
	}
	// dskit has one rule; the other side has two.
	figures["merge_equal_by_dates"] = figures["merge_equal"]
	figures["arrives_equal"] = measure.Nanos(measure.Nothing, func(struct{}) {
		update, err := codec.Decode(encoded)
		measure.Check(err)
		merge(equal, update.(*ring.Desc))
	})
	// Each is newer than the one before.
	newest := full.Ingesters[measure.ID(instances/2)]
	heartbeat := func() *ring.Desc {
		newest.Timestamp++
		return &ring.Desc{Ingesters: map[string]ring.InstanceDesc{newest.Id: newest}}
	}
	figures["merge_heartbeat"] = measure.Nanos(heartbeat, func(update *ring.Desc) { merge(equal, update) })
	return figures
}
