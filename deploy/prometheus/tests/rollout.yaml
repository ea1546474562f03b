# A rolling update. Each node is down for two minutes and needs two more to become ready. Its peers see it as unhealthy
# for one minute, as if it had been killed. Series have one sample per minute.
rule_files: [../alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a rollout that goes on is silent
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x10 0x1 1x46' }
      - { series: 'annulus_ready{job="annulus", instance="a"}', values: '1x9 0 stale _ 0x1 1x44' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="a", name="ingester"}', values: '4+4x10 stale _ 4+4x46' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="ACTIVE"}', values: '3x10 stale _ 3x7 2x1 3x7 2x1 3x26' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="a"}', values: '3x10 stale _ 3x7 2x1 3x7 2x1 3x26' }
      - { series: 'up{job="annulus", instance="b"}', values: '1x20 0x1 1x36' }
      - { series: 'annulus_ready{job="annulus", instance="b"}', values: '1x19 0 stale _ 0x1 1x34' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="b", name="ingester"}', values: '4+4x20 stale _ 4+4x36' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="ACTIVE"}', values: '3x10 2x1 3x7 stale _ 3x7 2x1 3x26' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="b"}', values: '3x10 2x1 3x7 stale _ 3x7 2x1 3x26' }
      - { series: 'up{job="annulus", instance="c"}', values: '1x30 0x1 1x26' }
      - { series: 'annulus_ready{job="annulus", instance="c"}', values: '1x29 0 stale _ 0x1 1x24' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="c", name="ingester"}', values: '4+4x30 stale _ 4+4x26' }
      - { series: 'ring_members{job="annulus", instance="c", name="ingester", state="ACTIVE"}', values: '3x10 2x1 3x7 2x1 3x7 stale _ 3x26' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="c"}', values: '3x10 2x1 3x7 2x1 3x7 stale _ 3x26' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="Unhealthy"}', values: '_x12 1 stale _x18 1 stale' }
      - { series: 'ring_members{job="annulus", instance="c", name="ingester", state="Unhealthy"}', values: '_x12 1 stale _x8 1 stale' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="Unhealthy"}', values: '_x22 1 stale _x8 1 stale' }
    promql_expr_test:
      - { expr: 'count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[60m]))', eval_time: 59m }

  - name: a rollout that stands still at b is told, and nothing else is
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x10 0x1 1x46' }
      - { series: 'annulus_ready{job="annulus", instance="a"}', values: '1x9 0 stale _ 0x1 1x44' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="a", name="ingester"}', values: '4+4x10 stale _ 4+4x46' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="ACTIVE"}', values: '3x10 stale _ 3x7 2x1 3x36' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="a"}', values: '3x10 stale _ 3x7 2x1 3x36' }
      - { series: 'up{job="annulus", instance="b"}', values: '1x20 0x1 1x36' }
      - { series: 'annulus_ready{job="annulus", instance="b"}', values: '1x19 0 stale _ 0x36' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="b", name="ingester"}', values: '4+4x20 stale _ 4+4x36' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="ACTIVE"}', values: '3x10 2x1 3x7 stale _ 3x36' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="b"}', values: '3x10 2x1 3x7 stale _ 3x36' }
      - { series: 'up{job="annulus", instance="c"}', values: '1x59' }
      - { series: 'annulus_ready{job="annulus", instance="c"}', values: '1x59' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="c", name="ingester"}', values: '4+4x59' }
      - { series: 'ring_members{job="annulus", instance="c", name="ingester", state="ACTIVE"}', values: '3x10 2x1 3x7 2x1 3x36' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="c"}', values: '3x10 2x1 3x7 2x1 3x36' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="Unhealthy"}', values: '_x12 1 stale' }
      - { series: 'ring_members{job="annulus", instance="c", name="ingester", state="Unhealthy"}', values: '_x12 1 stale _x8 1 stale' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="Unhealthy"}', values: '_x22 1 stale' }
    promql_expr_test:
      - { expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 37m }
      - expr: *firing
        eval_time: 42m
        exp_samples: [
          { labels: '{alertname="AnnulusRolloutStuck"}', value: 1 },
        ]
