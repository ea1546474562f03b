# The store and the cluster label. A migration or label change replaces this file.
kv: { store: memberlist }
memberlist:
  cluster_label: prod.example              # must be unique (docs/labels.md); ../namespace-label overrides it
  durable: true
  join_members: ["dns+annulus-gossip:7946"]
runtime_config: { file: [/etc/annulus/runtime.yaml] }
