kv:
  store: consul
  consul: { host: "consul:8500" }    # for TLS: https://consul:8501 and tls_ca_path
