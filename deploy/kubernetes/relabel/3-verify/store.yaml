kv: { store: memberlist }
memberlist:
  cluster_label: prod.new
  durable: true
  join_members: ["dns+annulus-gossip:7946"]
runtime_config: { file: [/etc/annulus/runtime.yaml] }
