# Alerts for Annulus nodes. Each alert has a runbook. The command in its `runbook` annotation prints it, and its
# `runbook_url` opens it on the affected node, or on any node that is up. The link needs an `instance` label that a
# browser can reach over HTTP. Otherwise publish docs/runbooks.md, and pass its URL to `annulus deploy rules --runbooks`.
#
# The file in deploy/prometheus selects the scrape job `annulus`. `annulus deploy rules` prints these alerts and the
# recording rules for another job (`--job`), a metric prefix (`--metrics-prefix`) or other grouping labels (`--by`).
#
# - Nodes with the same cluster, namespace and job labels count as one fleet. If several jobs share a gossip cluster,
#   leave `job` out of `--by`. Otherwise each job appears to have too many members.
# - Alerts use no recording rules, so they work even if recording.yaml is not loaded.
# - The `for` durations exceed a normal restart, so only a stuck rollout raises alerts.
# - critical: users are affected, or will be after one more failure. Page the on-call engineer.
# - warning: investigate during working hours.
groups:
  - name: annulus-nodes
    rules:
      # Without targets, none of the other alerts can fire. No node is known either, so only `--runbooks` sets the link.
      - alert: AnnulusNotScraped
        expr: absent(up{job=~"annulus"})
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: Prometheus is not scraping any Annulus node.
          description: The job has no targets, so no other Annulus alert can fire.
          runbook: annulus explain AnnulusNotScraped
          runbook_url: ''

      # The average also catches a node that keeps restarting. `and up` excludes targets that were removed, as in a
      # scale-down.
      - alert: AnnulusNodeDown
        expr: avg_over_time(up{job=~"annulus"}[10m]) < 0.7 and up{job=~"annulus"}
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} is down or unreachable.'
          description: 'Only {{ $value | humanizePercentage }} of the scrapes of {{ $labels.instance }} succeeded in the last ten minutes.'
          runbook: annulus explain AnnulusNodeDown
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusNodeDown{{ end }}'

      # A rolling update waits for each node to become ready, so this node blocks it.
      - alert: AnnulusRolloutStuck
        expr: annulus_ready{job=~"annulus"} == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} is running but not ready.'
          description: '/ready on {{ $labels.instance }} has returned 503 for 15 minutes, which blocks a rolling update.'
          runbook: annulus explain AnnulusRolloutStuck
          runbook_url: 'http://{{ $labels.instance }}/explain/AnnulusRolloutStuck'

      # Every actor's counter is exported from startup, so the first restart is detected too.
      - alert: AnnulusActorRestarts
        expr: >-
          sum by (cluster, namespace, job, instance, actor) (
            increase(annulus_actor_restarts_total{job=~"annulus"}[15m])
          ) > 0
        labels: { severity: warning }
        annotations:
          summary: 'Actor {{ $labels.actor }} on {{ $labels.instance }} crashed and was restarted.'
          description: No acknowledged write was lost. More than ten crashes a minute restart dependent actors and eventually stop the node.
          runbook: annulus explain AnnulusActorRestarts
          runbook_url: 'http://{{ $labels.instance }}/explain/AnnulusActorRestarts'

      - alert: AnnulusClockSkew
        expr: annulus_problems{job=~"annulus", code=~"clock_off|future_heartbeat|key_dated_ahead"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} reports clock skew ({{ $labels.code }}).'
          description: A wrong clock makes a live instance look dead, or a dead instance look alive.
          runbook: annulus explain AnnulusClockSkew
          runbook_url: 'http://{{ $labels.instance }}/explain/{{ $labels.code }}'

      # Excludes the codes that have their own alert; a test checks this list. During the first rollout of a migration,
      # which can take hours, seeds that do not gossip yet are expected to be unreachable.
      - alert: AnnulusProblem
        expr: >-
          annulus_problems{job=~"annulus", code!~"actor_panicked|alone|broadcasts_lost|clock_off|direct_path_lost|entry_overwritten|export_blocked|fleet_on_other_store|foreign_keys|foreign_label|future_heartbeat|id_taken|key_dated_ahead|mirror_behind|name_taken|no_active_partition|owns_nothing|partition_without_owner|primary_refuses_writes|ring_degraded|ring_failing|rows_degraded|rows_failing|runtime_config_refused|runtime_file_awaited|seed_unreachable|store_lost|suspected_merge|tokens_held|too_few_instances|too_few_zones|udp_blocked"} > 0
          or
          annulus_problems{job=~"annulus", code=~"alone|seed_unreachable"} > 0
          unless on (cluster, namespace, job, instance) (
            annulus_migration_phase{job=~"annulus", phase="wired"} == 1
            and on (cluster, namespace, job) annulus_migration_phase{job=~"annulus", phase="solo"} == 1
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} reports the problem {{ $labels.code }}.'
          description: 'Run `annulus problems` against {{ $labels.instance }} for details and a remedy.'
          runbook: annulus explain AnnulusProblem
          runbook_url: 'http://{{ $labels.instance }}/explain/{{ $labels.code }}'

  - name: annulus-ring
    rules:
      # A dead instance remains an owner until it is forgotten. `max` prevents a node that is alone in its own ring from
      # hiding the problem.
      - alert: AnnulusInstanceUnhealthy
        expr: max by (cluster, namespace, job, name) (ring_members{job=~"annulus", state="Unhealthy"}) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: 'Ring {{ $labels.name }} has up to {{ $value }} unhealthy instances.'
          description: Their keys have one replica fewer. Lookups of those keys fail if a second owner dies.
          runbook: annulus explain AnnulusInstanceUnhealthy
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusInstanceUnhealthy{{ end }}'

      # Covers the causes that have no alert of their own: dead instances and store outages do. A rolling restart also
      # degrades the ring, but only while an instance is missing.
      - alert: AnnulusRingDegraded
        expr: >-
          max by (cluster, namespace, job) (
            annulus_ring_health{job=~"annulus", health="degraded"} == 1
            unless on (cluster, namespace, job, instance, name) ring_members{job=~"annulus", state="Unhealthy"} > 0
            unless on (cluster, namespace, job, instance)
            annulus_problems{job=~"annulus", code=~"store_lost|primary_refuses_writes"} > 0
            or annulus_problems{job=~"annulus", code=~"rows_degraded|too_few_zones"} > 0
          )
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: A ring has less redundancy than its replication factor requires.
          description: No instance is dead, but a single failure would stop writes. Run `annulus status` against any node.
          runbook: annulus explain AnnulusRingDegraded
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusRingDegraded{{ end }}'

      # Checks each node's view, to find a node that is alone in a ring because of a mistyped key. Ignores nodes that
      # have not joined the ring yet.
      - alert: AnnulusRingMembersMismatch
        expr: >-
          count by (cluster, namespace, job, name) (
            sum by (cluster, namespace, job, name, instance) (ring_members{job=~"annulus", state!="Unhealthy"})
            != on (cluster, namespace, job, name) group_left
            count by (cluster, namespace, job, name) (ring_member_heartbeats_total{job=~"annulus"} > 0)
            unless on (cluster, namespace, job, instance) annulus_ready{job=~"annulus"} == 0
          )
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} nodes see the wrong number of instances in ring {{ $labels.name }}.'
          description: The number of live instances that they see differs from the number of nodes that send heartbeats to the ring.
          runbook: annulus explain AnnulusRingMembersMismatch
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusRingMembersMismatch{{ end }}'

      # Ignores nodes that are not ready, because they receive no requests.
      - alert: AnnulusLookupsFail
        expr: >-
          max by (cluster, namespace, job, instance) (
            annulus_problems{job=~"annulus", code=~"ring_failing|rows_failing|too_few_instances"}
          ) > 0
          unless on (cluster, namespace, job, instance) annulus_ready{job=~"annulus"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'Lookups fail on {{ $labels.instance }}: some or all keys have no quorum.'
          description: 'Run `annulus status` against {{ $labels.instance }} to see the dead instances and the share of writes and reads that fail.'
          runbook: annulus explain AnnulusLookupsFail
          runbook_url: 'http://{{ $labels.instance }}/explain/AnnulusLookupsFail'

      # The second clause catches heartbeats that fail without a reported problem. It ignores nodes that are waiting for
      # their runtime file, which AnnulusBadRuntimeConfig covers.
      - alert: AnnulusStoreFailure
        expr: >-
          max by (cluster, namespace, job, instance) (
            annulus_problems{job=~"annulus", code=~"store_lost|primary_refuses_writes"}
          ) > 0
          or
          max by (cluster, namespace, job, instance) (
            increase(ring_member_heartbeats_total{job=~"annulus"}[5m])
          ) == 0
          unless on (cluster, namespace, job, instance)
          annulus_problems{job=~"annulus", code="runtime_file_awaited"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} cannot use the store that holds its ring.'
          description: Lookups use the last known ring. The node does not notice instances that join, leave or fail.
          runbook: annulus explain AnnulusStoreFailure
          runbook_url: 'http://{{ $labels.instance }}/explain/AnnulusStoreFailure'

      # Consul and etcd respond to a watch at least every ten seconds, even without changes.
      - alert: AnnulusWatchStale
        expr: annulus_watch_age_seconds{job=~"annulus"} > 30
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.store }} has not responded to a watch from {{ $labels.instance }} for {{ $value | humanizeDuration }}.'
          description: The ring on this node may be out of date.
          runbook: annulus explain AnnulusWatchStale
          runbook_url: 'http://{{ $labels.instance }}/explain/AnnulusWatchStale'

      - alert: AnnulusInstanceOwnsNothing
        expr: >-
          max by (cluster, namespace, job, instance) (
            annulus_problems{job=~"annulus", code=~"owns_nothing|tokens_held"}
          ) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} reports a live instance that owns no keys.'
          description: All its tokens belong to other instances, so it takes no load.
          runbook: annulus explain AnnulusInstanceOwnsNothing
          runbook_url: 'http://{{ $labels.instance }}/explain/AnnulusInstanceOwnsNothing'

      # Every node that reads the partition ring reports the problem, so the alert is aggregated over the fleet.
      - alert: AnnulusPartitionUnavailable
        expr: >-
          max by (cluster, namespace, job) (
            annulus_problems{job=~"annulus", code=~"no_active_partition|partition_without_owner"}
          ) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: A partition ring cannot serve some or all keys.
          description: An ACTIVE partition has no live owner, or no partition is ACTIVE. Run `annulus partitions` against any node.
          runbook: annulus explain AnnulusPartitionUnavailable
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusPartitionUnavailable{{ end }}'

      - alert: AnnulusDuplicateId
        expr: annulus_problems{job=~"annulus", code=~"id_taken|entry_overwritten|name_taken"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} has the same id as another node ({{ $labels.code }}).'
          description: Both nodes write the same ring entry, so lookups alternate between them.
          runbook: annulus explain AnnulusDuplicateId
          runbook_url: 'http://{{ $labels.instance }}/explain/{{ $labels.code }}'

  - name: annulus-gossip
    rules:
      # After a merge, every node that was running reports the problem. After a healed split, only the nodes that started
      # during the split can report it. The alert therefore requires a majority of the nodes that have a verdict.
      - alert: AnnulusSuspectedMerge
        expr: >-
          count by (cluster, namespace, job) (annulus_problems{job=~"annulus", code="suspected_merge"} > 0)
          > count by (cluster, namespace, job) (annulus_health{job=~"annulus", health="healthy"}) / 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Another gossip cluster may have merged with this one.
          description: Lookups send keys to unknown instances. Run `annulus status` against any node for their names.
          runbook: annulus explain AnnulusSuspectedMerge
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusSuspectedMerge{{ end }}'

      # Counts all targets, including those that are down, so that a failed scrape does not look like a foreign member.
      - alert: AnnulusGossipMembersTooHigh
        expr: >-
          max by (cluster, namespace, job) (memberlist_client_cluster_members_count{job=~"annulus"})
          > count by (cluster, namespace, job) (up{job=~"annulus"})
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: 'The gossip cluster has {{ $value }} members, more than Prometheus has targets.'
          description: Another cluster has merged with this one, or some nodes are not scraped.
          runbook: annulus explain AnnulusGossipMembersTooHigh
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusGossipMembersTooHigh{{ end }}'

      # Fires if even the best-connected node misses members. Only nodes that gossip export this metric, so nodes that
      # still use only Consul or etcd do not count as missing.
      - alert: AnnulusGossipMembersTooLow
        expr: >-
          max by (cluster, namespace, job) (memberlist_client_cluster_members_count{job=~"annulus"})
          < count by (cluster, namespace, job) (memberlist_client_cluster_members_count{job=~"annulus"})
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: 'No node sees more than {{ $value }} members, although more nodes are gossiping.'
          description: The cluster is split, or some nodes never joined. If the ring is stored in gossip, each part has its own ring.
          runbook: annulus explain AnnulusGossipMembersTooLow
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusGossipMembersTooLow{{ end }}'

      - alert: AnnulusGossipMembersOutOfSync
        expr: >-
          max by (cluster, namespace, job) (memberlist_client_cluster_members_count{job=~"annulus"})
          - min by (cluster, namespace, job) (memberlist_client_cluster_members_count{job=~"annulus"})
          > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Nodes see different numbers of gossip members.
          description: 'One node sees {{ $value }} fewer members than another.'
          runbook: annulus explain AnnulusGossipMembersOutOfSync
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusGossipMembersOutOfSync{{ end }}'

      # Uses the problem, because the counter of rejected packets has no series until the first rejection.
      - alert: AnnulusForeignLabel
        expr: annulus_problems{job=~"annulus", code=~"foreign_label|foreign_keys"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} is rejecting gossip with a different label or key ({{ $labels.code }}).'
          description: Either one of your nodes has the wrong label or key, or another cluster uses your addresses as seeds.
          runbook: annulus explain AnnulusForeignLabel
          runbook_url: 'http://{{ $labels.instance }}/explain/{{ $labels.code }}'

      - alert: AnnulusUdpBlocked
        expr: annulus_problems{job=~"annulus", code=~"udp_blocked|direct_path_lost|broadcasts_lost"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Gossip packets between {{ $labels.instance }} and its peers are being lost ({{ $labels.code }}).'
          description: Ring changes arrive late and heartbeats look old, so healthy instances may appear dead.
          runbook: annulus explain AnnulusUdpBlocked
          runbook_url: 'http://{{ $labels.instance }}/explain/{{ $labels.code }}'

      - alert: AnnulusIncarnationJumps
        expr: increase(annulus_incarnation_jumps_total{job=~"annulus"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} received implausibly high incarnation numbers.'
          description: A peer may be forging member announcements.
          runbook: annulus explain AnnulusIncarnationJumps
          runbook_url: 'http://{{ $labels.instance }}/explain/AnnulusIncarnationJumps'

      - alert: AnnulusExportBlocked
        expr: annulus_problems{job=~"annulus", code=~"export_blocked"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} cannot export the values in gossip.'
          description: Backups fail, and confirmed changes may be missing. `annulus problems` names the members that are needed.
          runbook: annulus explain AnnulusExportBlocked
          runbook_url: 'http://{{ $labels.instance }}/explain/AnnulusExportBlocked'

  - name: annulus-runtime-config
    rules:
      # The last good file stays in effect, so nothing breaks yet, but later changes will not apply.
      - alert: AnnulusBadRuntimeConfig
        expr: runtime_config_last_reload_successful{job=~"annulus"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} cannot load its runtime file.'
          description: The last good file stays in effect, and changes do not apply. A new node without a saved copy writes nothing until the file is fixed.
          runbook: annulus explain AnnulusBadRuntimeConfig
          runbook_url: 'http://{{ $labels.instance }}/explain/AnnulusBadRuntimeConfig'

      # Kubernetes can take two minutes to deliver a changed ConfigMap to all pods.
      - alert: AnnulusInconsistentRuntimeConfig
        expr: >-
          count by (cluster, namespace, job) (
            count by (cluster, namespace, job, sha256) (runtime_config_hash{job=~"annulus"})
          ) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'Nodes are using {{ $value }} different runtime files.'
          description: During a migration, they may be reading and writing different stores.
          runbook: annulus explain AnnulusInconsistentRuntimeConfig
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusInconsistentRuntimeConfig{{ end }}'

  - name: annulus-migration
    rules:
      # Closed gates are normal while the mirror is off. The excluded gates have their own alerts: those below, and
      # AnnulusStoreFailure.
      - alert: AnnulusGateClosed
        expr: >-
          count by (cluster, namespace, job, gate) (
            annulus_gate_open{job=~"annulus", gate!~"lag|outbox|parity|primary|size"} == 0
            and on (cluster, namespace, job, instance) multikv_mirror_enabled{job=~"annulus"} == 1
          )
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'Migration gate {{ $labels.gate }} is closed on {{ $value }} nodes.'
          description: The mirror is on, but a flip would not be safe.
          runbook: annulus explain AnnulusGateClosed
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusGateClosed{{ end }}'

      # The `lag` gate applies the threshold, a quarter of the heartbeat timeout. The value is the lag itself.
      - alert: AnnulusMirrorLag
        expr: >-
          max by (cluster, namespace, job) (
            annulus_mirror_lag_seconds{job=~"annulus"}
            and on (cluster, namespace, job, instance) annulus_gate_open{job=~"annulus", gate="lag"} == 0
            and on (cluster, namespace, job, instance) multikv_mirror_enabled{job=~"annulus"} == 1
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The secondary store is {{ $value | humanizeDuration }} behind the primary.'
          description: Writes are queued in memory on the nodes. After a flip, nodes would read an outdated ring.
          runbook: annulus explain AnnulusMirrorLag
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusMirrorLag{{ end }}'

      # The outbox holds one entry per key, so an outage fills it only up to the number of keys. Continued growth means
      # that new keys arrive faster than the store accepts them.
      - alert: AnnulusOutboxGrowing
        expr: >-
          max by (cluster, namespace, job) (
            delta(annulus_mirror_outbox_keys{job=~"annulus"}[10m]) > 0
            and min_over_time(annulus_mirror_outbox_keys{job=~"annulus"}[10m]) > 0
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The queue of writes for the secondary store keeps growing.
          description: 'On one node it grew by {{ $value | humanize }} keys in ten minutes. The queue exists only in memory, so do not kill the node.'
          runbook: annulus explain AnnulusOutboxGrowing
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusOutboxGrowing{{ end }}'

      # Uses the gate, which ignores writes that may still be in transit. annulus_parity_equal does not.
      - alert: AnnulusParityLost
        expr: >-
          count by (cluster, namespace, job) (
            annulus_gate_open{job=~"annulus", gate="parity"} == 0
            and on (cluster, namespace, job, instance) multikv_mirror_enabled{job=~"annulus"} == 1
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The primary and secondary stores differ.
          description: '{{ $value }} nodes report a lasting difference. A flip would lose data or change the owners of keys.'
          runbook: annulus explain AnnulusParityLost
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusParityLost{{ end }}'

      # `solo` is normal beside `wired` (the first rollout) and beside `flipped` (the last one), and those can take
      # hours. Beside `dual`, it marks a node that the rollout missed and that a flip would leave alone on the old
      # store.
      - alert: AnnulusPhasesDisagree
        expr: >-
          count by (cluster, namespace, job) (
            max by (cluster, namespace, job, phase) (annulus_migration_phase{job=~"annulus", phase!="solo"}) == 1
          ) > 1
          or
          count by (cluster, namespace, job) (
            max by (cluster, namespace, job, phase) (annulus_migration_phase{job=~"annulus", phase=~"solo|dual"}) == 1
          ) > 1
          or
          max by (cluster, namespace, job) (annulus_problems{job=~"annulus", code="fleet_on_other_store"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Nodes are at different stages of the migration.
          description: They do not all read or write the same stores. That is safe only while all nodes mirror their writes.
          runbook: annulus explain AnnulusPhasesDisagree
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusPhasesDisagree{{ end }}'

      - alert: AnnulusFlipStuck
        expr: count by (cluster, namespace, job) (annulus_migration_phase{job=~"annulus", phase="flipping"} == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'A flip is blocked on {{ $value }} nodes.'
          description: They keep reading the current primary, and switch automatically when the blocker clears.
          runbook: annulus explain AnnulusFlipStuck
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusFlipStuck{{ end }}'

      - alert: AnnulusRollbackUnsafe
        expr: count by (cluster, namespace, job) (annulus_rollback_safe{job=~"annulus"} == 0)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'A rollback would be unsafe on {{ $value }} nodes.'
          description: The previous primary lacks recent writes, which a rollback would lose.
          runbook: annulus explain AnnulusRollbackUnsafe
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusRollbackUnsafe{{ end }}'

      # Warns at 80 %, because a ring grows with each instance and cannot be mirrored once it exceeds the limit.
      - alert: AnnulusValueTooLarge
        expr: max by (cluster, namespace, job) (annulus_mirror_value_size_ratio{job=~"annulus"}) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'A value has reached {{ $value | humanizePercentage }} of the size limit of the secondary store.'
          description: Above 100 %, it cannot be mirrored and blocks the migration.
          runbook: annulus explain AnnulusValueTooLarge
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusValueTooLarge{{ end }}'

      # Ignores mismatches while the ring is changing or the mirror is off, when the stores are expected to differ.
      - alert: AnnulusShadowMismatches
        expr: >-
          sum by (cluster, namespace, job, name) (
            increase(annulus_shadow_mismatches_total{job=~"annulus"}[10m]) > 0
            unless on (cluster, namespace, job, instance, name) changes(ring_tokens_total{job=~"annulus"}[10m]) > 0
            and on (cluster, namespace, job, instance) multikv_mirror_enabled{job=~"annulus"} == 1
          )
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'The two stores return different owners for keys in ring {{ $labels.name }}.'
          description: '{{ $value | humanize }} shadow lookups differed in the last ten minutes. A flip would move those keys.'
          runbook: annulus explain AnnulusShadowMismatches
          runbook_url: '{{ with query `up{job=~"annulus"} == 1` }}http://{{ sortByLabel "instance" . | first | label "instance" }}/explain/AnnulusShadowMismatches{{ end }}'
