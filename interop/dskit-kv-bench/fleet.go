package main

import (
	"context"
	"fmt"
	"time"

	"github.com/go-kit/log"
	"github.com/grafana/dskit/dns"
	"github.com/grafana/dskit/flagext"
	"github.com/grafana/dskit/kv/codec"
	"github.com/grafana/dskit/kv/memberlist"
	"github.com/grafana/dskit/ring"
	"github.com/grafana/dskit/services"

	"annulus/interop/measure"
)

const (
	key = "collectors/ring"
	// tokens of an instance.
	tokens = 128
	// patience is the longest wait until every node has the whole ring.
	patience = time.Minute
)

type fleet struct {
	stores []*memberlist.Client
	rings  []*ring.Ring
	writes writes
	// step is 2 when the other side writes every other instance.
	step int
}

// start runs all nodes with the ring in their store, and readers of it.
func start(nodes, instances, port int, rings, mixed bool) *fleet {
	f := &fleet{step: 1}
	seed := ""
	for i := range nodes {
		node := startNode(i, port, seed)
		port = 0
		store, err := memberlist.NewClient(node, ring.GetCodec())
		measure.Check(err)
		if i == 0 {
			seed = fmt.Sprintf("127.0.0.1:%d", node.GetListeningPort())
			measure.Check(store.CAS(context.Background(), key, func(any) (any, bool, error) {
				return measure.Ring(instances, tokens), true, nil
			}))
		}
		if rings {
			f.rings = append(f.rings, startRing(store))
		} else {
			go store.WatchKey(context.Background(), key, func(any) bool { return true })
		}
		f.stores = append(f.stores, store)
	}
	if mixed {
		// The other side adds one when it is complete.
		f.step = 2
		instances++
	}
	for deadline := time.Now().Add(patience); !f.complete(instances); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			panic("some node has not heard of all instances")
		}
	}
	return f
}

// startNode starts a store as Grafana's databases have it: dskit's defaults.
func startNode(index, port int, seed string) *memberlist.KV {
	var config memberlist.KVConfig
	flagext.DefaultValues(&config)
	config.NodeName = fmt.Sprintf("node-%d", index)
	config.TCPTransport.BindAddrs, config.TCPTransport.BindPort = []string{"127.0.0.1"}, port
	config.Codecs = []codec.Codec{ring.GetCodec()}
	if seed != "" {
		config.JoinMembers = []string{seed}
	}
	logger := log.NewNopLogger()
	node := memberlist.NewKV(config, logger, dns.NewProvider(dns.GolangResolverType, 1, logger, nil), nil)
	measure.Check(services.StartAndAwaitRunning(context.Background(), node))
	return node
}

func startRing(store *memberlist.Client) *ring.Ring {
	config := ring.Config{HeartbeatTimeout: time.Minute, ReplicationFactor: 3, ZoneAwarenessEnabled: true}
	strategy := ring.NewDefaultReplicationStrategy()
	r, err := ring.NewWithStoreClientAndStrategy(config, "bench", key, store, strategy, nil, log.NewNopLogger())
	measure.Check(err)
	measure.Check(services.StartAndAwaitRunning(context.Background(), r))
	return r
}

// lookUp checks that every node's ring is ready for lookups.
func (f *fleet) lookUp() {
	for _, r := range f.rings {
		for number := range uint32(100) {
			_, err := r.Get(measure.Scramble(number), ring.Write, nil, nil, nil)
			measure.Check(err)
		}
	}
}

func (f *fleet) complete(instances int) bool {
	for _, store := range f.stores {
		if len(read(store).Ingesters) < instances {
			return false
		}
	}
	return true
}

// read is the ring as a node sees it.
func read(store *memberlist.Client) *ring.Desc {
	value, err := store.Get(context.Background(), key)
	measure.Check(err)
	return ring.GetOrCreateRingDesc(value)
}

// measure lets the instances write, and counts after two beats.
func (f *fleet) measure(instances int, beat time.Duration, windows int, length time.Duration, beforeKB float64) {
	for i := 0; i < instances; i += f.step {
		go f.writes.heartbeats(f.stores[i%len(f.stores)], measure.ID(i), beat)
	}
	time.Sleep(2 * beat)
	for range windows {
		f.lookUp()
		measure.Answer(f.window(length, beforeKB))
	}
}

// window measures the nodes for one window. beforeKB is the process's memory before its first node started.
func (f *fleet) window(length time.Duration, beforeKB float64) map[string]float64 {
	f.writes.take()
	cpu, bytes, began := measure.CPUSeconds(), measure.LoopbackBytes(), time.Now()
	time.Sleep(length)
	seconds := time.Since(began).Seconds()
	cpu, bytes = measure.CPUSeconds()-cpu, measure.LoopbackBytes()-bytes
	took, failed := f.writes.take()
	resident := measure.ResidentKB() - beforeKB

	count := float64(len(f.stores))
	return map[string]float64{
		"cpu_ms_per_s": cpu * 1e3 / seconds / count,
		"cas_p99_ms":   measure.Quantile(took, 0.99),
		"kb_per_s":     bytes / seconds / count / 1e3,
		"rss_mb":       resident / count / 1024,
		"writes_per_s": float64(len(took)) / seconds,
		"failed":       float64(failed),
		"age_p99_s":    measure.Quantile(f.ages(), 0.99),
	}
}
