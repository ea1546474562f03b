# The recording rules for three nodes, of which c has just started.
rule_files: [../recording.yaml]
evaluation_interval: 1m
tests:
  - name: a fleet as a whole
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x10' }
      - { series: 'up{job="annulus", instance="b"}', values: '1x10' }
      - { series: 'up{job="annulus", instance="c"}', values: '0x10' }
      - { series: 'up{job="another", instance="d"}', values: '1x10' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="ACTIVE"}', values: '3x10' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="ACTIVE"}', values: '3x10' }
      - { series: 'ring_members{job="annulus", instance="c", name="ingester", state="ACTIVE"}', values: '0x10' }
      - { series: 'ring_oldest_member_timestamp{job="annulus", instance="a", name="ingester", state="ACTIVE"}', values: '590x10' }
      - { series: 'ring_oldest_member_timestamp{job="annulus", instance="b", name="ingester", state="ACTIVE"}', values: '585x10' }
      - { series: 'ring_oldest_member_timestamp{job="annulus", instance="b", name="ingester", state="LEAVING"}', values: '100x10' }
      - { series: 'ring_oldest_member_timestamp{job="annulus", instance="c", name="ingester", state="ACTIVE"}', values: '0x10' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="a"}', values: '3x10' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="c"}', values: '1x10' }
      - { series: 'memberlist_udp_sent_bytes_total{job="annulus", instance="a"}', values: '0+6000x10' }
      - { series: 'memberlist_tcp_transport_sent_bytes_total{job="annulus", instance="b"}', values: '0+12000x10' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="alone"}', values: '1x10' }
      - { series: 'annulus_problems{job="annulus", instance="c", code="alone"}', values: '1x10' }
      - { series: 'annulus_migration_phase{job="annulus", instance="a", phase="dual"}', values: '1x10' }
      - { series: 'annulus_migration_phase{job="annulus", instance="b", phase="dual"}', values: '1x10' }
      - { series: 'annulus_migration_phase{job="annulus", instance="c", phase="dual"}', values: '0x10' }
      - { series: 'annulus_mirror_lag_seconds{job="annulus", instance="a"}', values: '0.5x10' }
      - { series: 'annulus_mirror_lag_seconds{job="annulus", instance="b"}', values: '2x10' }
    promql_expr_test:
      - expr: fleet:up:sum
        eval_time: 10m
        exp_samples: [{ labels: 'fleet:up:sum{job="annulus"}', value: 2 }]
      - expr: fleet:ring_members:median
        eval_time: 10m
        exp_samples: [{ labels: 'fleet:ring_members:median{job="annulus", name="ingester", state="ACTIVE"}', value: 3 }]
      - expr: fleet:ring_heartbeat_age_seconds:max
        eval_time: 10m
        exp_samples: [{ labels: 'fleet:ring_heartbeat_age_seconds:max{job="annulus", name="ingester"}', value: 15 }]
      - expr: fleet:memberlist_members:min
        eval_time: 10m
        exp_samples: [{ labels: 'fleet:memberlist_members:min{job="annulus"}', value: 1 }]
      - expr: fleet:memberlist_members:max
        eval_time: 10m
        exp_samples: [{ labels: 'fleet:memberlist_members:max{job="annulus"}', value: 3 }]
      - expr: fleet:memberlist_sent_bytes:rate5m
        eval_time: 10m
        exp_samples: [{ labels: 'fleet:memberlist_sent_bytes:rate5m{job="annulus"}', value: 300 }]
      - expr: fleet:annulus_problems:sum
        eval_time: 10m
        exp_samples: [{ labels: 'fleet:annulus_problems:sum{job="annulus", code="alone"}', value: 2 }]
      - expr: fleet:annulus_migration_phase:sum
        eval_time: 10m
        exp_samples: [{ labels: 'fleet:annulus_migration_phase:sum{job="annulus", phase="dual"}', value: 2 }]
      - expr: fleet:annulus_mirror_lag_seconds:max
        eval_time: 10m
        exp_samples: [{ labels: 'fleet:annulus_mirror_lag_seconds:max{job="annulus"}', value: 2 }]
