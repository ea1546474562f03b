kv:
  store: multi
  multi: { primary: consul, secondary: memberlist }
  consul: { host: "consul:8500" }
memberlist:
  cluster_label: prod.example
  durable: true
  join_members: ["dns+annulus-gossip:7946"]
runtime_config: { file: [/etc/annulus/runtime.yaml] }
