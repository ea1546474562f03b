kv: { store: memberlist }
memberlist:
  cluster_label_verification_disabled: true
  durable: true
  join_members: ["dns+annulus-gossip:7946"]
runtime_config: { file: [/etc/annulus/runtime.yaml] }
