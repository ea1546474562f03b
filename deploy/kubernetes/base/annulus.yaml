# Settings that do not depend on the store. Store settings are in store.yaml, which overrides this file. `node.id`,
# `node.zone`, addresses and keys come from the environment (../zone/nodes.yaml).
# All settings are listed in docs/reference/configuration.md.
node:
  data_dir: /var/lib/annulus

rings:
  # The name and key match those of Mimir's ingester ring. They must be the same on all nodes.
  - name: ingester
    zone_awareness_enabled: true
    tokens_file_path: /var/lib/annulus/ingester.tokens

memberlist:
  # Fits the memory limit in ../zone/nodes.yaml. Change both together; see docs/reference/limits.md.
  max_bytes: 24MiB

http:
  listen: "0.0.0.0:8080"
  admin_token_file: /etc/annulus/admin.token
  # Host names of the `annulus` service. IP addresses and localhost (`kubectl port-forward`) are always allowed.
  allowed_hosts: [annulus, "*.svc", "*.svc.cluster.local"]
