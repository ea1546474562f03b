# Running nodes reload this file every ten seconds. It holds `multi_kv_config` during a migration. Other sections are
# ignored, so the file can be shared with Mimir or Loki.
{}
