multi_kv_config:
  mirror_enabled: true
  primary: "postgres"
# sha256: 9f08589f6cb26ed631a8a98269dd896b55f1697e4f952d5b84deebd1306de166
