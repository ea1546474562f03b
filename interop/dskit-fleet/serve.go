package main

import (
	"context"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/go-kit/log"
	"github.com/go-kit/log/level"
	"github.com/grafana/dskit/dns"
	"github.com/grafana/dskit/kv"
	"github.com/grafana/dskit/kv/codec"
	"github.com/grafana/dskit/kv/memberlist"
	"github.com/grafana/dskit/ring"
	"github.com/grafana/dskit/runtimeconfig"
	"github.com/grafana/dskit/services"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.yaml.in/yaml/v3"
)

// server is one member that is configured and observed like a Cortex or Mimir process.
type server struct {
	program string
	config  *serveConfig
	// The address at which the member reaches Consul, if it differs from the configured one.
	consulDial string
	logger     log.Logger
	registry   *prometheus.Registry
	gossip     *memberlist.KVInitService
	runtime    *runtimeconfig.Manager
	routes     *http.ServeMux
	running    []services.Service
	// Whether /runtime_config is missing, as in Loki.
	hideRuntimeFile bool
}

// serve implements `dskit-fleet serve [FLAGS] FILE...`. It runs one member until SIGTERM, and then leaves the rings and
// the gossip cluster. The HTTP port opens once the member has started.
func serve(arguments []string) error {
	s := &server{registry: prometheus.NewRegistry(), routes: http.NewServeMux()}
	flags := flag.NewFlagSet("serve", flag.ExitOnError)
	flags.StringVar(&s.program, "program", "cortex", "the program to imitate: cortex or mimir")
	flags.StringVar(&s.consulDial, "consul-dial", "", "host:port to use for Consul; /config still has the configured host")
	flags.BoolVar(&s.hideRuntimeFile, "hide-runtime-file", false, "do not serve /runtime_config")
	err := flags.Parse(arguments)
	if err != nil {
		return err
	}
	if s.config, err = loadServeConfig(s.program, flags.Args()); err != nil {
		return err
	}
	s.logger = level.NewFilter(log.NewLogfmtLogger(log.NewSyncWriter(os.Stderr)), level.AllowInfo())

	ctx, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	if err := s.start(); err != nil {
		return err
	}
	listener, err := net.Listen("tcp", s.config.httpAddress())
	if err != nil {
		return err
	}
	go func() { check(http.Serve(listener, s.routes)) }()
	<-ctx.Done()
	for _, service := range slices.Backward(s.running) {
		if err := services.StopAndAwaitTerminated(context.Background(), service); err != nil {
			return err
		}
	}
	return nil
}

func (s *server) start() error {
	s.registry.MustRegister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	// Mimir kept Cortex's metric prefix.
	metrics := prometheus.WrapRegistererWithPrefix("cortex_", s.registry)
	s.routes.Handle("GET /metrics", promhttp.HandlerFor(s.registry, promhttp.HandlerOpts{}))
	s.serveYAML("/config", func() any { return s.config })

	if config := s.config.RuntimeConfig; len(config.LoadPath) > 0 {
		config.Loader = loadRuntimeValues
		var err error
		if s.runtime, err = runtimeconfig.New(config, s.program+"-runtime-config", metrics, s.logger); err != nil {
			return err
		}
		if err := s.run(s.runtime, nil); err != nil {
			return err
		}
		if !s.hideRuntimeFile {
			s.serveYAML("/runtime_config", s.runtime.GetConfig)
		}
	}

	// Gossip starts only when a ring's store needs it.
	gossip := s.config.Memberlist
	gossip.Codecs = []codec.Codec{ring.GetCodec()}
	resolver := dns.NewProvider(dns.GolangResolverType, 1, s.logger, nil)
	s.gossip = memberlist.NewKVInitService(&gossip, s.logger, resolver, s.registry)
	s.routes.Handle("GET /memberlist", s.gossip)
	if err := s.run(s.gossip, nil); err != nil {
		return err
	}

	ingester := s.connect(s.config.ingester(), true)
	// Cortex applies the runtime file to the ingester ring only.
	distributor := s.connect(s.config.Distributor.Ring.lifecycler(), s.program != "cortex")
	for _, target := range s.config.Target {
		var err error
		switch target {
		case "ingester":
			err = s.run(ring.NewLifecycler(ingester, nil, target, ringKey, false, s.logger, metrics))
		case "distributor":
			if err = s.run(ring.NewLifecycler(distributor, nil, target, target, false, s.logger, metrics)); err != nil {
				return err
			}
			err = s.watch(distributor.RingConfig, target, target, metrics)
		case "querier":
			// A querier joins no ring.
		default:
			err = fmt.Errorf("the target is %q; use distributor, ingester or querier", target)
		}
		if err != nil {
			return err
		}
	}
	if slices.Contains(s.config.Target, "distributor") || slices.Contains(s.config.Target, "querier") {
		return s.watch(ingester.RingConfig, "ingester", ringKey, metrics)
	}
	return nil
}

// run starts a newly created service, unless its creation failed.
func (s *server) run(service services.Service, err error) error {
	if err != nil {
		return err
	}
	s.running = append(s.running, service)
	return services.StartAndAwaitRunning(context.Background(), service)
}

// watch starts a reader of a ring, and serves the ring's page.
func (s *server) watch(config ring.Config, name, key string, metrics prometheus.Registerer) error {
	reader, err := ring.New(config, name, key, s.logger, metrics)
	if err != nil {
		return err
	}
	s.routes.Handle("/"+name+"/ring", reader)
	return s.run(reader, nil)
}

// connect gives a ring's store access to gossip, Consul and, optionally, the runtime file.
func (s *server) connect(config ring.LifecyclerConfig, followsRuntimeFile bool) ring.LifecyclerConfig {
	config.ListenPort = s.config.Server.GRPCListenPort
	store := &config.RingConfig.KVStore
	store.MemberlistKV = s.gossip.GetMemberlistKV
	if s.consulDial != "" {
		store.Consul.Host = s.consulDial
	}
	if followsRuntimeFile && s.runtime != nil {
		store.Multi.ConfigProvider = s.multiSettings
	}
	return config
}

// multiSettings returns a channel with the runtime file's current multi_kv_config, followed by each later version.
func (s *server) multiSettings() <-chan kv.MultiRuntimeConfig {
	reloads := s.runtime.CreateListenerChannel(8)
	settings := make(chan kv.MultiRuntimeConfig, 1)
	settings <- s.runtime.GetConfig().(*runtimeValues).Multi
	go func() {
		for values := range reloads {
			settings <- values.(*runtimeValues).Multi
		}
	}()
	return settings
}

func (s *server) serveYAML(path string, value func() any) {
	s.routes.HandleFunc("GET "+path, func(response http.ResponseWriter, _ *http.Request) {
		text, err := yaml.Marshal(value())
		if err != nil {
			http.Error(response, err.Error(), http.StatusInternalServerError)
			return
		}
		response.Header().Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = response.Write(text)
	})
}
