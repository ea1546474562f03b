# Fleet-wide aggregates, recorded once a minute. The dashboards use them for ranges of days or weeks, where aggregating
# every node would be slow. They are also cheaper to retain than per-node series. The alerts do not need them.
#
# The `job` label is always kept, regardless of `--by`, because the dashboards filter on it.
groups:
  - name: annulus-fleet
    interval: 1m
    rules:
      - record: fleet:up:sum
        expr: sum by (cluster, namespace, job) (up{job=~"annulus"})

      # Uses the median, so that an isolated or newly started node does not skew the result.
      - record: fleet:ring_members:median
        expr: quantile by (cluster, namespace, job, name, state) (0.5, ring_members{job=~"annulus"})

      # Age of the oldest heartbeat of a live instance. Normally below the heartbeat period plus a few seconds for
      # gossip.
      - record: fleet:ring_heartbeat_age_seconds:max
        expr: >-
          max by (cluster, namespace, job, name) (
            time() - (ring_oldest_member_timestamp{job=~"annulus", state="ACTIVE"} > 0)
          )

      - record: fleet:memberlist_members:min
        expr: min by (cluster, namespace, job) (memberlist_client_cluster_members_count{job=~"annulus"})

      - record: fleet:memberlist_members:max
        expr: max by (cluster, namespace, job) (memberlist_client_cluster_members_count{job=~"annulus"})

      # Gossip traffic. Each node exports only the metric of the transport that it uses.
      - record: fleet:memberlist_sent_bytes:rate5m
        expr: >-
          sum by (cluster, namespace, job) (
            rate(memberlist_udp_sent_bytes_total{job=~"annulus"}[5m])
            or rate(memberlist_tcp_transport_sent_bytes_total{job=~"annulus"}[5m])
          )

      - record: fleet:annulus_problems:sum
        expr: sum by (cluster, namespace, job, code) (annulus_problems{job=~"annulus"})

      - record: fleet:annulus_migration_phase:sum
        expr: sum by (cluster, namespace, job, phase) (annulus_migration_phase{job=~"annulus"})

      - record: fleet:annulus_mirror_lag_seconds:max
        expr: max by (cluster, namespace, job) (annulus_mirror_lag_seconds{job=~"annulus"})
