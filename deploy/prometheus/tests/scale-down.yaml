# A scale-down from five nodes to three. The scrape targets are removed a minute after the nodes stop.
rule_files: [../alerts.yaml]
evaluation_interval: 1m
tests:
  - name: nodes that leave are not missed
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x59' }
      - { series: 'annulus_ready{job="annulus", instance="a"}', values: '1x59' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="a", name="ingester"}', values: '4+4x59' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="ACTIVE"}', values: '5x10 4x4 3x43' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="a"}', values: '5x10 4x4 3x43' }
      - { series: 'up{job="annulus", instance="b"}', values: '1x59' }
      - { series: 'annulus_ready{job="annulus", instance="b"}', values: '1x59' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="b", name="ingester"}', values: '4+4x59' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="ACTIVE"}', values: '5x10 4x4 3x43' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="b"}', values: '5x10 4x4 3x43' }
      - { series: 'up{job="annulus", instance="c"}', values: '1x59' }
      - { series: 'annulus_ready{job="annulus", instance="c"}', values: '1x59' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="c", name="ingester"}', values: '4+4x59' }
      - { series: 'ring_members{job="annulus", instance="c", name="ingester", state="ACTIVE"}', values: '5x10 4x4 3x43' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="c"}', values: '5x10 4x4 3x43' }
      - { series: 'up{job="annulus", instance="d"}', values: '1x15 0 stale' }
      - { series: 'annulus_ready{job="annulus", instance="d"}', values: '1x14 0 stale' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="d", name="ingester"}', values: '4+4x15 stale' }
      - { series: 'ring_members{job="annulus", instance="d", name="ingester", state="ACTIVE"}', values: '5x10 4x4 stale' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="d"}', values: '5x10 4x4 stale' }
      - { series: 'up{job="annulus", instance="e"}', values: '1x10 0 stale' }
      - { series: 'annulus_ready{job="annulus", instance="e"}', values: '1x9 0 stale' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="e", name="ingester"}', values: '4+4x10 stale' }
      - { series: 'ring_members{job="annulus", instance="e", name="ingester", state="ACTIVE"}', values: '5x10 stale' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="e"}', values: '5x10 stale' }
    promql_expr_test:
      - { expr: 'count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[60m]))', eval_time: 59m }

  - name: one that was killed instead, and that nobody forgets, is told
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x59' }
      - { series: 'annulus_ready{job="annulus", instance="a"}', values: '1x59' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="a", name="ingester"}', values: '4+4x59' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="ACTIVE"}', values: '5x10 4x4 3x43' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="a"}', values: '5x10 4x4 3x43' }
      - { series: 'up{job="annulus", instance="b"}', values: '1x59' }
      - { series: 'annulus_ready{job="annulus", instance="b"}', values: '1x59' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="b", name="ingester"}', values: '4+4x59' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="ACTIVE"}', values: '5x10 4x4 3x43' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="b"}', values: '5x10 4x4 3x43' }
      - { series: 'up{job="annulus", instance="c"}', values: '1x59' }
      - { series: 'annulus_ready{job="annulus", instance="c"}', values: '1x59' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="c", name="ingester"}', values: '4+4x59' }
      - { series: 'ring_members{job="annulus", instance="c", name="ingester", state="ACTIVE"}', values: '5x10 4x4 3x43' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="c"}', values: '5x10 4x4 3x43' }
      - { series: 'up{job="annulus", instance="d"}', values: '1x15 0 stale' }
      - { series: 'annulus_ready{job="annulus", instance="d"}', values: '1x14 0 stale' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="d", name="ingester"}', values: '4+4x15 stale' }
      - { series: 'ring_members{job="annulus", instance="d", name="ingester", state="ACTIVE"}', values: '5x10 4x4 stale' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="d"}', values: '5x10 4x4 stale' }
      - { series: 'up{job="annulus", instance="e"}', values: '1x10 0 stale' }
      - { series: 'annulus_ready{job="annulus", instance="e"}', values: '1x9 0 stale' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="e", name="ingester"}', values: '4+4x10 stale' }
      - { series: 'ring_members{job="annulus", instance="e", name="ingester", state="ACTIVE"}', values: '5x10 stale' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="e"}', values: '5x10 stale' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="Unhealthy"}', values: '_x17 1x42' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="Unhealthy"}', values: '_x17 1x42' }
      - { series: 'ring_members{job="annulus", instance="c", name="ingester", state="Unhealthy"}', values: '_x17 1x42' }
    promql_expr_test:
      - { expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 25m }
      - expr: *firing
        eval_time: 30m
        exp_samples: [
          { labels: '{alertname="AnnulusInstanceUnhealthy"}', value: 1 },
        ]
