package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/go-kit/log"
	"github.com/grafana/dskit/flagext"
	"github.com/grafana/dskit/kv"
	"github.com/grafana/dskit/kv/memberlist"
	"github.com/grafana/dskit/ring"
	"github.com/grafana/dskit/runtimeconfig"
	"go.yaml.in/yaml/v3"
)

// serveConfig is the part of a Cortex or Mimir configuration that concerns the ingester and distributor rings.
type serveConfig struct {
	Target flagext.StringSliceCSV `yaml:"target"`
	Server struct {
		HTTPListenAddress string `yaml:"http_listen_address"`
		HTTPListenPort    int    `yaml:"http_listen_port"`
		GRPCListenPort    int    `yaml:"grpc_listen_port"`
	} `yaml:"server"`
	Distributor struct {
		Ring ringBlock `yaml:"ring"`
	} `yaml:"distributor"`
	// Cortex has only the lifecycler block, and Mimir has only the ring block.
	Ingester struct {
		Lifecycler *ring.LifecyclerConfig `yaml:"lifecycler,omitempty"`
		Ring       *ringBlock             `yaml:"ring,omitempty"`
	} `yaml:"ingester"`
	Limits struct {
		IngestionRateStrategy string `yaml:"ingestion_rate_strategy,omitempty"`
	} `yaml:"limits"`
	// BlocksStorage is only shown at /config.
	BlocksStorage map[string]any       `yaml:"blocks_storage,omitempty"`
	RuntimeConfig runtimeconfig.Config `yaml:"runtime_config"`
	Memberlist    memberlist.KVConfig  `yaml:"memberlist"`
}

// ringBlock configures a ring that has no lifecycler block.
type ringBlock struct {
	KVStore           kv.Config     `yaml:"kvstore"`
	HeartbeatPeriod   time.Duration `yaml:"heartbeat_period"`
	HeartbeatTimeout  time.Duration `yaml:"heartbeat_timeout"`
	InstanceID        string        `yaml:"instance_id"`
	InstanceAddr      string        `yaml:"instance_addr"`
	NumTokens         int           `yaml:"num_tokens,omitempty"`
	TokensFilePath    string        `yaml:"tokens_file_path,omitempty"`
	ReplicationFactor int           `yaml:"replication_factor,omitempty"`
}

func newFlagSet() *flag.FlagSet {
	return flag.NewFlagSet("defaults", flag.PanicOnError)
}

func defaultRingBlock(store string, tokens int) ringBlock {
	block := ringBlock{HeartbeatPeriod: 15 * time.Second, HeartbeatTimeout: time.Minute, NumTokens: tokens}
	block.KVStore.Store = store
	block.KVStore.RegisterFlagsWithPrefix("", prefix, newFlagSet())
	return block
}

func defaultLifecycler() *ring.LifecyclerConfig {
	config := &ring.LifecyclerConfig{}
	config.RegisterFlags(newFlagSet(), log.NewNopLogger())
	return config
}

// lifecycler returns the block's settings in the form that dskit's lifecycler needs.
func (b *ringBlock) lifecycler() ring.LifecyclerConfig {
	config := defaultLifecycler()
	config.RingConfig.KVStore, config.RingConfig.HeartbeatTimeout = b.KVStore, b.HeartbeatTimeout
	config.HeartbeatPeriod, config.HeartbeatTimeout = b.HeartbeatPeriod, b.HeartbeatTimeout
	config.RingConfig.ReplicationFactor = max(b.ReplicationFactor, 1)
	config.ID, config.Addr = b.InstanceID, b.InstanceAddr
	config.NumTokens, config.TokensFilePath = max(b.NumTokens, 1), b.TokensFilePath
	return *config
}

// loadServeConfig applies the files in order to the program's defaults. Like the real programs, it rejects unknown keys.
func loadServeConfig(program string, files []string) (*serveConfig, error) {
	config := &serveConfig{}
	config.Server.HTTPListenAddress, config.Server.GRPCListenPort = "127.0.0.1", 9095
	flagext.DefaultValues(&config.RuntimeConfig, &config.Memberlist)
	switch program {
	case "cortex":
		config.Distributor.Ring = defaultRingBlock("consul", 0)
		config.Ingester.Lifecycler = defaultLifecycler()
		config.Limits.IngestionRateStrategy = "global"
	case "mimir":
		ingester := defaultRingBlock("memberlist", 128)
		ingester.ReplicationFactor = 3
		config.Distributor.Ring, config.Ingester.Ring = defaultRingBlock("memberlist", 0), &ingester
	default:
		return nil, fmt.Errorf("-program is %q; use cortex or mimir", program)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		if err := decodeStrictly(bytes.NewReader(text), config); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
	}
	if config.Ingester.Lifecycler != nil && config.Ingester.Ring != nil {
		return nil, fmt.Errorf("the ingester block has a key that %s does not have", program)
	}
	return config, nil
}

func decodeStrictly(input io.Reader, into any) error {
	decoder := yaml.NewDecoder(input)
	decoder.KnownFields(true)
	if err := decoder.Decode(into); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

func (c *serveConfig) ingester() ring.LifecyclerConfig {
	if c.Ingester.Ring != nil {
		return c.Ingester.Ring.lifecycler()
	}
	return *c.Ingester.Lifecycler
}

func (c *serveConfig) httpAddress() string {
	return net.JoinHostPort(c.Server.HTTPListenAddress, fmt.Sprint(c.Server.HTTPListenPort))
}

// runtimeValues is the content of the runtime file.
type runtimeValues struct {
	Overrides map[string]any        `yaml:"overrides"`
	Multi     kv.MultiRuntimeConfig `yaml:"multi_kv_config"`
}

func loadRuntimeValues(input io.Reader) (any, error) {
	values := &runtimeValues{}
	return values, decodeStrictly(input, values)
}
