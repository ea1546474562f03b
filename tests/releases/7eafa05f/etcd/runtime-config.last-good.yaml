multi_kv_config:
  mirror_enabled: true
# sha256: 55e9269d5f712e6ee54e720244eb7345230e3016ec205f34985970e978e2333c
