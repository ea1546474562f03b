# Checks when each alert starts firing, and that it resolves once its cause is gone.
#
#   promtool test rules deploy/prometheus/tests/*.yaml
#
# Each case checks all firing alerts, so that one cause cannot page twice. Series have one sample per minute: 1x20 is 21
# samples of 1, _ is a missing sample, and stale marks a removed target.
rule_files: [../alerts.yaml]
evaluation_interval: 1m
tests:
  - name: AnnulusNotScraped, of a job that is misspelt for half an hour
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '_x30 1x30' }
    promql_expr_test:
      - { expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 9m }
      - { expr: *firing, eval_time: 12m, exp_samples: [{ labels: '{alertname="AnnulusNotScraped"}', value: 1 }] }
      - { expr: *firing, eval_time: 35m }

  - name: AnnulusNodeDown, of a that is gone and b that starts again and again; not of c that restarts, nor of d that is taken away
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x20 0x20 1x30' }
      - { series: 'up{job="annulus", instance="b"}', values: '1x20 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 1x30' }
      - { series: 'up{job="annulus", instance="c"}', values: '1x20 0 1x49' }
      - { series: 'up{job="annulus", instance="d"}', values: '1x20 0x2 stale' }
    promql_expr_test:
      - { expr: *firing, eval_time: 26m }
      - { expr: *firing, eval_time: 35m, exp_samples: [{ labels: '{alertname="AnnulusNodeDown"}', value: 2 }] }
      - { expr: *firing, eval_time: 60m }

  - name: AnnulusRolloutStuck, of a node that waits for its seeds; not of one that takes five minutes
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_ready{job="annulus", instance="a"}', values: '0x30 1x10' }
      - { series: 'annulus_ready{job="annulus", instance="b"}', values: '0x5 1x35' }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusRolloutStuck"}', value: 1 }] }
      - { expr: *firing, eval_time: 35m }

  - name: AnnulusActorRestarts, from the first death on
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_actor_restarts_total{job="annulus", instance="a", actor="gossip", reason="panic"}', values: '0x10 1x40' }
      - { series: 'annulus_actor_restarts_total{job="annulus", instance="a", actor="gossip", reason="stop"}', values: '0x50' }
    promql_expr_test:
      - { expr: *firing, eval_time: 10m }
      - { expr: *firing, eval_time: 12m, exp_samples: [{ labels: '{alertname="AnnulusActorRestarts"}', value: 1 }] }
      - { expr: *firing, eval_time: 30m }

  - name: AnnulusClockSkew, by each of its codes
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="clock_off"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="future_heartbeat"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="key_dated_ahead"}', values: '0x5 1x30 0x30' }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusClockSkew"}', value: 3 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusRingDegraded, once for the fleet, and not during a short restart
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x130' }
      - { series: 'annulus_ring_health{job="annulus", instance="a", name="r", health="degraded"}', values: '1x10 0x5 1x40 0x70' }
      - { series: 'annulus_ring_health{job="annulus", instance="b", name="r", health="degraded"}', values: '1x10 0x5 1x40 0x70' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="too_few_zones"}', values: '0x69 1x40 0x15' }
    promql_expr_test:
      - { expr: *firing, eval_time: 45m }
      - { expr: *firing, eval_time: 50m, exp_samples: [{ labels: '{alertname="AnnulusRingDegraded"}', value: 1 }] }
      - { expr: *firing, eval_time: 65m }
      - { expr: *firing, eval_time: 105m, exp_samples: [{ labels: '{alertname="AnnulusRingDegraded"}', value: 1 }] }
      - { expr: *firing, eval_time: 120m }

  - name: A dead instance or a store outage degrades the ring, but raises only its own alert
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_ring_health{job="annulus", instance="a", name="r", health="degraded"}', values: '1x89' }
      - { series: 'ring_members{job="annulus", instance="a", name="r", state="Unhealthy"}', values: '1x44 0x44' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="ring_degraded"}', values: '1x44 0x44' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="store_lost"}', values: '0x44 1x44' }
    promql_expr_test:
      - { expr: *firing, eval_time: 40m, exp_samples: [{ labels: '{alertname="AnnulusInstanceUnhealthy"}', value: 1 }] }
      - { expr: *firing, eval_time: 85m, exp_samples: [{ labels: '{alertname="AnnulusStoreFailure"}', value: 1 }] }

  - name: AnnulusSuspectedMerge, once if most nodes report it; not if only one of three does
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="suspected_merge"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="b", code="suspected_merge"}', values: '0x5 1x60' }
      - { series: 'annulus_health{job="annulus", instance="a", health="healthy"}', values: '1x5 0x30 1x30' }
      - { series: 'annulus_health{job="annulus", instance="b", health="healthy"}', values: '1x5 0x60' }
      - { series: 'annulus_health{job="annulus", instance="c", health="healthy"}', values: '1x66' }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusSuspectedMerge"}', value: 1 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusLookupsFail, without a gap when a partial failure becomes total
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="ring_failing"}', values: '0x5 1x13 0x40' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="too_few_instances"}', values: '0x19 1x15 0x30' }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - { expr: *firing, eval_time: 10m, exp_samples: [{ labels: '{alertname="AnnulusLookupsFail"}', value: 1 }] }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusLookupsFail"}', value: 1 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusInstanceOwnsNothing
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="owns_nothing"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="tokens_held"}', values: '0x5 1x30 0x30' }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - expr: *firing
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="AnnulusInstanceOwnsNothing"}', value: 1 }]
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusPartitionUnavailable, once however many nodes report it
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="no_active_partition"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="partition_without_owner"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="b", code="partition_without_owner"}', values: '0x5 1x30 0x30' }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - expr: *firing
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="AnnulusPartitionUnavailable"}', value: 1 }]
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusDuplicateId, by each of its codes
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="id_taken"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="entry_overwritten"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="name_taken"}', values: '0x5 1x30 0x30' }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusDuplicateId"}', value: 3 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusForeignLabel, by each of its codes
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="foreign_label"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="foreign_keys"}', values: '0x5 1x30 0x30' }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusForeignLabel"}', value: 2 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusUdpBlocked, by each of its codes
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="udp_blocked"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="direct_path_lost"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="broadcasts_lost"}', values: '0x5 1x30 0x30' }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusUdpBlocked"}', value: 3 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusExportBlocked, of a fleet that lacks its disks; not of a partition that heals
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'up{job="annulus", instance="b"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="export_blocked"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="b", code="export_blocked"}', values: '0x17 1x3 0x45' }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusExportBlocked"}', value: 1 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusProblem, of whatever has no alert of its own
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="seed_unreachable"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="a_code_of_next_year"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="mirror_behind"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="runtime_config_refused"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="actor_panicked"}', values: '0x5 1x30 0x30' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="tokens_redrawn"}', values: '0x5 1x8 0x50' }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusProblem"}', value: 2 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusInstanceUnhealthy, of an instance that died and is forgotten later; d sees nothing of it
    input_series:
      - { series: 'ring_members{job="annulus", instance="d", name="ingester", state="Unhealthy"}', values: '0x60' }
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="ACTIVE"}', values: '3x5 2x50' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="Unhealthy"}', values: '_x6 1x30 stale' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="ACTIVE"}', values: '3x5 2x50' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="Unhealthy"}', values: '_x6 1x30 stale' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="a", name="ingester"}', values: '0+4x60' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="b", name="ingester"}', values: '0+4x60' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="c", name="ingester"}', values: '0+4x5 stale' }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusInstanceUnhealthy"}', value: 1 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusRingMembersMismatch, of c, which is alone in a ring of its own; nobody is wrong about a reader that is in no ring
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'ring_members{job="annulus", instance="a", name="ingester", state="ACTIVE"}', values: '3x5 2x30 3x20' }
      - { series: 'ring_members{job="annulus", instance="b", name="ingester", state="ACTIVE"}', values: '3x5 2x30 3x20' }
      - { series: 'ring_members{job="annulus", instance="c", name="ingester", state="ACTIVE"}', values: '3x5 1x30 3x20' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="a", name="ingester"}', values: '0+4x60' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="b", name="ingester"}', values: '0+4x60' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="c", name="ingester"}', values: '0+4x60' }
      - { series: 'ring_members{job="annulus", instance="r", name="other", state="ACTIVE"}', values: '3x60' }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m }
      - expr: *firing
        eval_time: 25m
        exp_samples: [{ labels: '{alertname="AnnulusRingMembersMismatch"}', value: 1 }]
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusStoreFailure, of a store that is away for a and refuses heartbeats of b without a word
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="store_lost"}', values: '0x5 1x20 0x40' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="a", name="ingester"}', values: '0+4x60' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="b", name="ingester"}', values: '0+4x5 20x20 20+4x40' }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusStoreFailure"}', value: 2 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusStoreFailure, not of a node that waits for its runtime file and asks no store; of one that asks in vain
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x60' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="runtime_file_awaited"}', values: '0 1x29 0x30' }
      - { series: 'ring_member_heartbeats_total{job="annulus", instance="a", name="ingester"}', values: '0x60' }
    promql_expr_test:
      - { expr: *firing, eval_time: 28m }
      - { expr: *firing, eval_time: 45m, exp_samples: [{ labels: '{alertname="AnnulusStoreFailure"}', value: 1 }] }

  - name: AnnulusWatchStale
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_watch_age_seconds{job="annulus", instance="a", store="consul"}', values: '0 9 3 9 4 8 60+60x9 0x20' }
    promql_expr_test:
      - { expr: *firing, eval_time: 6m }
      - { expr: *firing, eval_time: 10m, exp_samples: [{ labels: '{alertname="AnnulusWatchStale"}', value: 1 }] }
      - { expr: *firing, eval_time: 20m }

  - name: AnnulusGossipMembersTooHigh, of two clusters that became one; not while a scrape fails
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x60' }
      - { series: 'up{job="annulus", instance="b"}', values: '1x5 0x3 1x60' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="a"}', values: '2x10 4x30 2x20' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="b"}', values: '2x10 4x30 2x20' }
    promql_expr_test:
      - { expr: *firing, eval_time: 29m }
      - expr: *firing
        eval_time: 35m
        exp_samples: [{ labels: '{alertname="AnnulusGossipMembersTooHigh"}', value: 1 }]
      - { expr: *firing, eval_time: 45m }

  - name: AnnulusGossipMembersTooLow, of four nodes in two halves
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x60' }
      - { series: 'up{job="annulus", instance="b"}', values: '1x60' }
      - { series: 'up{job="annulus", instance="c"}', values: '1x60' }
      - { series: 'up{job="annulus", instance="d"}', values: '1x60' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="a"}', values: '4x10 2x20 4x30' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="b"}', values: '4x10 2x20 4x30' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="c"}', values: '4x10 2x20 4x30' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="d"}', values: '4x10 2x20 4x30' }
    promql_expr_test:
      - { expr: *firing, eval_time: 24m }
      - expr: *firing
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="AnnulusGossipMembersTooLow"}', value: 1 }]
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusGossipMembersOutOfSync, of b, which takes a living member for dead
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x60' }
      - { series: 'up{job="annulus", instance="b"}', values: '1x60' }
      - { series: 'up{job="annulus", instance="c"}', values: '1x60' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="a"}', values: '3x60' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="b"}', values: '3x10 2x20 3x30' }
      - { series: 'memberlist_client_cluster_members_count{job="annulus", instance="c"}', values: '3x60' }
    promql_expr_test:
      - { expr: *firing, eval_time: 24m }
      - expr: *firing
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="AnnulusGossipMembersOutOfSync"}', value: 1 }]
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusIncarnationJumps
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_incarnation_jumps_total{job="annulus", instance="a"}', values: '0x10 3x40' }
    promql_expr_test:
      - { expr: *firing, eval_time: 10m }
      - { expr: *firing, eval_time: 12m, exp_samples: [{ labels: '{alertname="AnnulusIncarnationJumps"}', value: 1 }] }
      - { expr: *firing, eval_time: 30m }

  - name: AnnulusBadRuntimeConfig
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'runtime_config_last_reload_successful{job="annulus", instance="a"}', values: '1x5 0x20 1x20' }
      - { series: 'runtime_config_last_reload_successful{job="annulus", instance="b"}', values: '1x5 0x2 1x40' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="runtime_config_refused"}', values: '0x5 1x20 0x20' }
    promql_expr_test:
      - { expr: *firing, eval_time: 10m }
      - { expr: *firing, eval_time: 15m, exp_samples: [{ labels: '{alertname="AnnulusBadRuntimeConfig"}', value: 1 }] }
      - { expr: *firing, eval_time: 30m }

  - name: AnnulusInconsistentRuntimeConfig, of b that stays behind; not of a change that takes two minutes
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'runtime_config_hash{job="annulus", instance="a", sha256="old"}', values: '1x5 stale' }
      - { series: 'runtime_config_hash{job="annulus", instance="a", sha256="new"}', values: '_x6 1x70' }
      - { series: 'runtime_config_hash{job="annulus", instance="b", sha256="old"}', values: '1x40 stale' }
      - { series: 'runtime_config_hash{job="annulus", instance="b", sha256="new"}', values: '_x41 1x40' }
    promql_expr_test:
      - { expr: *firing, eval_time: 20m }
      - expr: *firing
        eval_time: 25m
        exp_samples: [{ labels: '{alertname="AnnulusInconsistentRuntimeConfig"}', value: 1 }]
      - { expr: *firing, eval_time: 45m }

  - name: AnnulusGateClosed, while the mirror is on; b has none and its gates are closed by plan
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'multikv_mirror_enabled{job="annulus", instance="a"}', values: '1x60' }
      - { series: 'annulus_gate_open{job="annulus", instance="a", gate="members"}', values: '1x5 0x30 1x25' }
      - { series: 'multikv_mirror_enabled{job="annulus", instance="b"}', values: '0x60' }
      - { series: 'annulus_gate_open{job="annulus", instance="b", gate="mirror"}', values: '0x60' }
      - { series: 'annulus_gate_open{job="annulus", instance="b", gate="backfill"}', values: '0x60' }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m }
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="AnnulusGateClosed"}', value: 1 }] }
      - { expr: *firing, eval_time: 45m }

  - name: AnnulusMirrorLag, by the limit that the node knows
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'multikv_mirror_enabled{job="annulus", instance="a"}', values: '1x60' }
      - { series: 'annulus_gate_open{job="annulus", instance="a", gate="lag"}', values: '1x5 0x20 1x35' }
      - { series: 'annulus_mirror_lag_seconds{job="annulus", instance="a"}', values: '0x5 20+60x20 0x35' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="mirror_behind"}', values: '0x5 1x20 0x35' }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - { expr: *firing, eval_time: 15m, exp_samples: [{ labels: '{alertname="AnnulusMirrorLag"}', value: 1 }] }
      - { expr: *firing, eval_time: 30m }

  - name: AnnulusOutboxGrowing, of ever more keys; not of those that always wait for a moment, nor of many that get fewer
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_mirror_outbox_keys{job="annulus", instance="a"}', values: '0x5 1+2x30 0x30' }
      - { series: 'annulus_mirror_outbox_keys{job="annulus", instance="b"}', values: '0 2 0 1 0 3 0 0 1 0 2 0 3 0 1 0 2 0 4 0 0 1 0 2 0 3' }
      - { series: 'annulus_mirror_outbox_keys{job="annulus", instance="c"}', values: '900-10x60' }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - { expr: *firing, eval_time: 30m, exp_samples: [{ labels: '{alertname="AnnulusOutboxGrowing"}', value: 1 }] }
      - { expr: *firing, eval_time: 50m }

  - name: AnnulusParityLost
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'multikv_mirror_enabled{job="annulus", instance="a"}', values: '1x60' }
      - { series: 'annulus_gate_open{job="annulus", instance="a", gate="parity"}', values: '1x5 0x20 1x35' }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusParityLost"}', value: 1 }] }
      - { expr: *firing, eval_time: 30m }

  - name: AnnulusPhasesDisagree, of b that did not flip
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_migration_phase{job="annulus", instance="a", phase="solo"}', values: '0x60' }
      - { series: 'annulus_migration_phase{job="annulus", instance="a", phase="wired"}', values: '0x60' }
      - { series: 'annulus_migration_phase{job="annulus", instance="a", phase="dual"}', values: '1x5 0x55' }
      - { series: 'annulus_migration_phase{job="annulus", instance="a", phase="flipped"}', values: '0x5 1x55' }
      - { series: 'annulus_migration_phase{job="annulus", instance="b", phase="solo"}', values: '0x60' }
      - { series: 'annulus_migration_phase{job="annulus", instance="b", phase="wired"}', values: '0x60' }
      - { series: 'annulus_migration_phase{job="annulus", instance="b", phase="dual"}', values: '1x25 0x35' }
      - { series: 'annulus_migration_phase{job="annulus", instance="b", phase="flipped"}', values: '0x25 1x35' }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusPhasesDisagree"}', value: 1 }] }
      - { expr: *firing, eval_time: 30m }

  - name: AnnulusPhasesDisagree, of b that was forgotten in the rollout before the mirror went on
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_migration_phase{job="annulus", instance="a", phase="solo"}', values: '0x60' }
      - { series: 'annulus_migration_phase{job="annulus", instance="a", phase="wired"}', values: '1x30 0x30' }
      - { series: 'annulus_migration_phase{job="annulus", instance="a", phase="dual"}', values: '0x30 1x30' }
      - { series: 'annulus_migration_phase{job="annulus", instance="b", phase="solo"}', values: '1x60' }
      - { series: 'annulus_migration_phase{job="annulus", instance="b", phase="wired"}', values: '0x60' }
      - { series: 'annulus_migration_phase{job="annulus", instance="b", phase="dual"}', values: '0x60' }
    promql_expr_test:
      - { expr: *firing, eval_time: 30m }
      - { expr: *firing, eval_time: 45m, exp_samples: [{ labels: '{alertname="AnnulusPhasesDisagree"}', value: 1 }] }

  - name: AnnulusPhasesDisagree, of a node that sees the fleet on the store that it does not read
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_problems{job="annulus", instance="a", code="fleet_on_other_store"}', values: '0x5 1x30 0x30' }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="AnnulusPhasesDisagree"}', value: 1 }] }
      - { expr: *firing, eval_time: 40m }

  - name: AnnulusFlipStuck
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_migration_phase{job="annulus", instance="a", phase="flipping"}', values: '0x5 1x15 0x20' }
      - { series: 'annulus_migration_phase{job="annulus", instance="a", phase="dual"}', values: '1x5 0x36' }
      - { series: 'annulus_migration_phase{job="annulus", instance="b", phase="flipping"}', values: '0x5 1 0x35' }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - { expr: *firing, eval_time: 15m, exp_samples: [{ labels: '{alertname="AnnulusFlipStuck"}', value: 1 }] }
      - { expr: *firing, eval_time: 25m }

  - name: AnnulusRollbackUnsafe
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_rollback_safe{job="annulus", instance="a"}', values: '1x5 0x25 1x20' }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m }
      - { expr: *firing, eval_time: 25m, exp_samples: [{ labels: '{alertname="AnnulusRollbackUnsafe"}', value: 1 }] }
      - { expr: *firing, eval_time: 35m }

  - name: AnnulusValueTooLarge, from four fifths of the limit on
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'annulus_mirror_value_size_ratio{job="annulus", instance="a"}', values: '0x5 0.85x20 0x20' }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - { expr: *firing, eval_time: 15m, exp_samples: [{ labels: '{alertname="AnnulusValueTooLarge"}', value: 1 }] }
      - { expr: *firing, eval_time: 30m }

  - name: AnnulusShadowMismatches; not while the ring changes, nor before the mirror is on
    input_series:
      - { series: 'up{job="annulus", instance="a"}', values: '1x90' }
      - { series: 'multikv_mirror_enabled{job="annulus", instance="a"}', values: '1x60' }
      - { series: 'annulus_shadow_mismatches_total{job="annulus", instance="a", name="ingester"}', values: '0x5 10+10x30 310x30' }
      - { series: 'ring_tokens_total{job="annulus", instance="a", name="ingester"}', values: '384x70' }
      - { series: 'multikv_mirror_enabled{job="annulus", instance="b"}', values: '1x60' }
      - { series: 'annulus_shadow_mismatches_total{job="annulus", instance="b", name="ingester"}', values: '0x5 10+10x5 60x50' }
      - { series: 'ring_tokens_total{job="annulus", instance="b", name="ingester"}', values: '384x5 512x60' }
      - { series: 'multikv_mirror_enabled{job="annulus", instance="c"}', values: '0x70' }
      - { series: 'annulus_shadow_mismatches_total{job="annulus", instance="c", name="ingester"}', values: '0+50x70' }
      - { series: 'ring_tokens_total{job="annulus", instance="c", name="ingester"}', values: '384x70' }
    promql_expr_test:
      - { expr: *firing, eval_time: 18m }
      - { expr: *firing, eval_time: 30m, exp_samples: [{ labels: '{alertname="AnnulusShadowMismatches"}', value: 1 }] }
      - { expr: *firing, eval_time: 50m }
