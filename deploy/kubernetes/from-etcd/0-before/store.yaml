kv:
  store: etcd
  etcd:
    endpoints: ["etcd-1:2379", "etcd-2:2379", "etcd-3:2379"]
    username: annulus                # the password comes from the secret annulus-keys; see credentials.yaml
