kv:
  store: multi
  multi: { primary: etcd, secondary: memberlist }
  etcd:
    endpoints: ["etcd-1:2379", "etcd-2:2379", "etcd-3:2379"]
    username: annulus
memberlist:
  cluster_label: prod.example
  durable: true
  join_members: ["dns+annulus-gossip:7946"]
runtime_config: { file: [/etc/annulus/runtime.yaml] }
migration: { enabled: true }
