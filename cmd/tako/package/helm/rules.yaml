# Alarms for Tako. Name this file in Prometheus' `rule_files`. docs/reference/metrics.md explains the metrics.
groups:
    - name: tako
      rules:
          - alert: TakoUnreachable
            # No other alarm works without metrics. The second half finds Tako's processes in jobs of any name.
            expr: up{job=~".*tako.*"} == 0 or (up == 0 and on (job, instance) last_over_time(tako_epoch[1d]))
            for: 5m
            annotations: {summary: "{{ $labels.instance }} gives no metrics: it is down, or refuses the token or certificate of Prometheus"}
          - alert: TakoNotReady
            expr: tako_ready == 0
            for: 1m
            annotations: {summary: "too few replicas of some partitions answer {{ $labels.instance }}"}
          - alert: TakoStaysAsleep
            # A sleeping cluster is ready. It is only at fault if requests come and no node does.
            expr: tako_asleep == 1 and on (instance) (increase(tako_requests_failed_total[15m]) > 0 or increase(tako_held_requests_total[15m]) > 0)
            for: 10m
            annotations: {summary: "{{ $labels.instance }} has requests, but no node joins the sleeping cluster: see tako autoscale"}
          - alert: TakoJournalFailed
            expr: tako_journal_failed == 1
            annotations: {summary: "{{ $labels.instance }} acknowledges no writes after a disk error: replace its disk and restart it"}
          - alert: TakoDiskFault
            expr: tako_disk_fault == 1 unless on (instance) tako_journal_failed == 1
            for: 1m
            annotations: {summary: "{{ $labels.instance }} takes no writes: its disk is full or hangs; see tako ctl status"}
          - alert: TakoNotWhole
            # Also for troubles without an alarm of their own, such as broken links and missing copies.
            expr: min(tako_whole unless on (instance) tako_asleep == 1) == 0
            for: 10m
            annotations: {summary: "the cluster is not healthy: tako ctl status names the cause"}
          - alert: TakoWritesUnstored
            # For the default snapshot interval of 10 s. A loss of two disks would cost these writes.
            expr: max(tako_unstored_age_seconds) > 60
            for: 1m
            annotations: {summary: "the object store lacks the writes of the last {{ $value | humanizeDuration }}: see tako ctl status"}
          - alert: TakoDamage
            expr: max(tako_damage) == 1
            annotations: {summary: "stored data or a file of tokens or certificates is damaged: tako ctl status names it, with its cure"}
          - alert: TakoLoss
            expr: time() - (max(tako_last_loss_timestamp_seconds) > 0) < 3600
            annotations: {summary: "acknowledged writes were lost, or may have been: tako ctl status names them"}
          - alert: TakoHistoryErased
            # The start of a history moves with the clock at most. It jumps if the history is shortened or turned off.
            expr: (max by (of) (tako_history_since_timestamp_seconds) == 0 and max by (of) (tako_history_since_timestamp_seconds offset 1h) > 0 and on () max(tako_asleep) == 0) or max by (of) (tako_history_since_timestamp_seconds) - (max by (of) (tako_history_since_timestamp_seconds offset 1h) > 0) > 2 * 3600
            for: 5m
            annotations: {summary: "{{ $labels.of }} cannot go back as far as an hour ago: check history and segment_history"}
          - alert: TakoNoSteps
            # For the default snapshot interval of 10 s. The object store does not answer, or refuses requests.
            expr: min_over_time(tako_uncovered_records[5m]) > 0 and rate(tako_steps_total[5m]) == 0 and on (instance) rate(tako_steps_failed_total[5m]) > 0
            for: 2m
            annotations: {summary: "{{ $labels.instance }} cannot write snapshots: check the object store"}
          - alert: TakoRequestsFail
            expr: sum by (instance) (rate(tako_requests_failed_total[5m])) > 0.1
            for: 5m
            annotations: {summary: "requests to {{ $labels.instance }} fail"}
          - alert: TakoNodeAway
            expr: min by (node) (tako_peer_live) == 0
            for: 2m
            annotations: {summary: "{{ $labels.node }} does not answer"}
          - alert: TakoClocks
            expr: max by (node) (abs(tako_peer_clock_offset_seconds)) > 1
            for: 5m
            annotations: {summary: "the clock of {{ $labels.node }} is off by more than a second"}
          - alert: TakoStaleCache
            expr: increase(tako_stale_records_total[1d]) > 0
            annotations: {summary: "the cache of {{ $labels.instance }} held a stale record: report this bug"}
          - alert: TakoMigrationStands
            expr: min_over_time(tako_migration[1h]) == 1
            annotations: {summary: "a move to another layout has run for an hour: see tako migrate status"}
          - alert: TakoSnapshotsOld
            # 30 intervals of 10 s. Until they are in the object store, writes are only on the nodes' disks.
            expr: tako_snapshot_age_seconds > 300
            for: 1m
            annotations: {summary: "a partition of {{ $labels.instance }} has writes that have waited for the object store for {{ $value | humanizeDuration }}"}
          - alert: TakoReplicaBehind
            # A replica opens each new snapshot. One that is behind must keep all later writes in its journal.
            expr: max by (node) (tako_peer_steps_behind) > 5
            for: 5m
            annotations: {summary: "{{ $labels.node }} is {{ $value }} snapshots behind the newest: see its log"}
          - alert: TakoCompactionBehind
            # Compaction begins at 24 tables. It may take ten minutes, during which up to 60 snapshots add more tables.
            expr: tako_snapshot_tables > 100
            for: 15m
            annotations: {summary: "reads at {{ $labels.instance }} search up to {{ $value }} tables: compaction fails or is too slow"}
          - alert: TakoReadsFromStore
            # More than half of the reads miss the caches, because these are too small for the requested keys.
            expr: sum by (instance) (rate(tako_votes_total{from="snapshot"}[30m])) / sum by (instance) (rate(tako_votes_total[30m])) > 0.5 and sum by (instance) (rate(tako_votes_total[30m])) > 10
            for: 30m
            annotations: {summary: "{{ $labels.instance }} answers most reads from the object store: its caches are too small"}
          - alert: TakoCoordinatorTrouble
            expr: tako_coordinator_trouble == 1
            for: 5m
            annotations: {summary: "{{ $labels.instance }} reports a problem ({{ $labels.source }}): see its GET /status"}
          - alert: TakoNodeReplaced
            # The cluster is healthy again, so no other alarm shows the loss.
            expr: max(tako_replaced_nodes) > 0
            for: 15m
            annotations: {summary: "A node is replaced: start it again, or detach it"}
          - alert: TakoCertificateEnds
            # Replace the certificate files. Processes load new ones without a restart.
            expr: tako_certificate_expires_timestamp_seconds - time() < 14 * 86400
            annotations: {summary: "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"}
          - alert: TakoCredentialsFaulty
            # The process may refuse clients now, and could not start again.
            expr: tako_faulty_credentials == 1
            annotations: {summary: "{{ $labels.instance }} has a faulty file of certificates, tokens or issuers: its log names the error"}
          - alert: TakoNoMaster
            expr: max(tako_coordinator_master) == 0
            for: 5m
            annotations: {summary: "no coordinator that answers is the master: start the master again, or see docs/operating/coordinators.md"}
