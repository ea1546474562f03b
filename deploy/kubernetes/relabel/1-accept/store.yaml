kv: { store: memberlist }
memberlist:
  cluster_label: prod.example
  accepted_labels: [prod.new]
  durable: true
  join_members: ["dns+annulus-gossip:7946"]
runtime_config: { file: [/etc/annulus/runtime.yaml] }
