# Tests that each alarm fires on its fault, and not in normal operation.
# Run: promtool test rules rules_test.yaml
rule_files: [rules.yaml]
evaluation_interval: 30s
tests:
    - interval: 1m
      input_series:
          - {series: 'tako_ready{instance="n1"}', values: '0x10'}
      alert_rule_test:
          - eval_time: 3m
            alertname: TakoNotReady
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "too few replicas of some partitions answer n1"}
    - interval: 1m
      input_series:
          - {series: 'tako_ready{instance="n1"}', values: '1x10'}
      alert_rule_test:
          - eval_time: 3m
            alertname: TakoNotReady
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_journal_failed{instance="n1"}', values: '1x10'}
      alert_rule_test:
          - eval_time: 1m
            alertname: TakoJournalFailed
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "n1 acknowledges no writes after a disk error: replace its disk and restart it"}
    - interval: 1m
      input_series:
          - {series: 'tako_journal_failed{instance="n1"}', values: '0x10'}
      alert_rule_test:
          - eval_time: 1m
            alertname: TakoJournalFailed
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_peer_live{instance="p1",node="n2"}', values: '0x10'}
      alert_rule_test:
          - eval_time: 4m
            alertname: TakoNodeAway
            exp_alerts:
                - exp_labels: {node: n2}
                  exp_annotations: {summary: "n2 does not answer"}
    - interval: 1m
      input_series:
          - {series: 'tako_peer_live{instance="p1",node="n2"}', values: '1x10'}
      alert_rule_test:
          - eval_time: 4m
            alertname: TakoNodeAway
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_peer_clock_offset_seconds{instance="p1",node="n2"}', values: '-2x20'}
      alert_rule_test:
          - eval_time: 8m
            alertname: TakoClocks
            exp_alerts:
                - exp_labels: {node: n2}
                  exp_annotations: {summary: "the clock of n2 is off by more than a second"}
    - interval: 1m
      input_series:
          - {series: 'tako_peer_clock_offset_seconds{instance="p1",node="n2"}', values: '0.5x20'}
      alert_rule_test:
          - eval_time: 8m
            alertname: TakoClocks
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_stale_records_total{instance="n1"}', values: '0 0 1x10'}
      alert_rule_test:
          - eval_time: 8m
            alertname: TakoStaleCache
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "the cache of n1 held a stale record: report this bug"}
    - interval: 1m
      input_series:
          - {series: 'tako_stale_records_total{instance="n1"}', values: '0x12'}
      alert_rule_test:
          - eval_time: 8m
            alertname: TakoStaleCache
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_migration{instance="n1"}', values: '1x120'}
      alert_rule_test:
          - eval_time: 90m
            alertname: TakoMigrationStands
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "a move to another layout has run for an hour: see tako migrate status"}
    - interval: 1m
      input_series:
          - {series: 'tako_migration{instance="n1"}', values: '1x59 0x60'}
      alert_rule_test:
          - eval_time: 90m
            alertname: TakoMigrationStands
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_snapshot_age_seconds{instance="n1"}', values: '400x10'}
      alert_rule_test:
          - eval_time: 3m
            alertname: TakoSnapshotsOld
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "a partition of n1 has writes that have waited for the object store for 6m 40s"}
    - interval: 1m
      input_series:
          - {series: 'tako_snapshot_age_seconds{instance="n1"}', values: '12x10'}
      alert_rule_test:
          - eval_time: 3m
            alertname: TakoSnapshotsOld
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_peer_steps_behind{instance="p1",node="n2"}', values: '0+1x20'}
      alert_rule_test:
          - eval_time: 12m
            alertname: TakoReplicaBehind
            exp_alerts:
                - exp_labels: {node: n2}
                  exp_annotations: {summary: "n2 is 12 snapshots behind the newest: see its log"}
    - interval: 1m
      input_series:
          - {series: 'tako_peer_steps_behind{instance="p1",node="n2"}', values: '1x20'}
      alert_rule_test:
          - eval_time: 12m
            alertname: TakoReplicaBehind
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_snapshot_tables{instance="n1"}', values: '130x30'}
      alert_rule_test:
          - eval_time: 20m
            alertname: TakoCompactionBehind
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "reads at n1 search up to 130 tables: compaction fails or is too slow"}
    - interval: 1m
      input_series:
          - {series: 'tako_snapshot_tables{instance="n1"}', values: '60x30'}
      alert_rule_test:
          - eval_time: 20m
            alertname: TakoCompactionBehind
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_requests_failed_total{instance="n1",operation="read"}', values: '0+60x30'}
      alert_rule_test:
          - eval_time: 20m
            alertname: TakoRequestsFail
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "requests to n1 fail"}
    - interval: 1m
      input_series:
          - {series: 'tako_requests_failed_total{instance="n1",operation="read"}', values: '0+1x30'}
      alert_rule_test:
          - eval_time: 20m
            alertname: TakoRequestsFail
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_coordinator_trouble{instance="c1",source="store"}', values: '1x20'}
      alert_rule_test:
          - eval_time: 8m
            alertname: TakoCoordinatorTrouble
            exp_alerts:
                - exp_labels: {instance: c1, source: store}
                  exp_annotations: {summary: "c1 reports a problem (store): see its GET /status"}
    - interval: 1m
      input_series:
          - {series: 'tako_coordinator_trouble{instance="c1",source="store"}', values: '0x20'}
      alert_rule_test:
          - eval_time: 8m
            alertname: TakoCoordinatorTrouble
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_coordinator_master{instance="c1"}', values: '0x20'}
      alert_rule_test:
          - eval_time: 8m
            alertname: TakoNoMaster
            exp_alerts:
                - exp_labels: {}
                  exp_annotations: {summary: "no coordinator that answers is the master: start the master again, or see docs/operating/coordinators.md"}
    - interval: 1m
      input_series:
          - {series: 'tako_coordinator_master{instance="c1"}', values: '1x20'}
      alert_rule_test:
          - eval_time: 8m
            alertname: TakoNoMaster
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_uncovered_records{instance="n1"}', values: '5x20'}
          - {series: 'tako_steps_total{instance="n1"}', values: '7x20'}
          - {series: 'tako_steps_failed_total{instance="n1"}', values: '0+1x20'}
      alert_rule_test:
          - eval_time: 15m
            alertname: TakoNoSteps
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "n1 cannot write snapshots: check the object store"}
    - interval: 1m
      input_series:
          - {series: 'tako_uncovered_records{instance="n1"}', values: '5x20'}
          - {series: 'tako_steps_total{instance="n1"}', values: '0+6x20'}
          - {series: 'tako_steps_failed_total{instance="n1"}', values: '0+1x20'}
      alert_rule_test:
          - eval_time: 15m
            alertname: TakoNoSteps
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_uncovered_records{instance="n1"}', values: '0x20'}
          - {series: 'tako_steps_total{instance="n1"}', values: '7x20'}
          - {series: 'tako_steps_failed_total{instance="n1"}', values: '0x20'}
      alert_rule_test:
          - eval_time: 15m
            alertname: TakoNoSteps
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_votes_total{instance="n1",from="snapshot"}', values: '0+3000x90'}
          - {series: 'tako_votes_total{instance="n1",from="cache"}', values: '0+600x90'}
      alert_rule_test:
          - eval_time: 80m
            alertname: TakoReadsFromStore
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "n1 answers most reads from the object store: its caches are too small"}
    - interval: 1m
      input_series:
          - {series: 'tako_votes_total{instance="n1",from="snapshot"}', values: '0+60x90'}
          - {series: 'tako_votes_total{instance="n1",from="cache"}', values: '0+6000x90'}
      alert_rule_test:
          - eval_time: 80m
            alertname: TakoReadsFromStore
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_votes_total{instance="n1",from="snapshot"}', values: '0+3x90'}
          - {series: 'tako_votes_total{instance="n1",from="cache"}', values: '0x90'}
      alert_rule_test:
          - eval_time: 80m
            alertname: TakoReadsFromStore
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_faulty_credentials{instance="p1"}', values: '0 0 1 1 0 0'}
      alert_rule_test:
          - eval_time: 3m
            alertname: TakoCredentialsFaulty
            exp_alerts:
                - exp_labels: {instance: p1}
                  exp_annotations: {summary: "p1 has a faulty file of certificates, tokens or issuers: its log names the error"}
          - eval_time: 5m
            alertname: TakoCredentialsFaulty
            exp_alerts: []
    # c1 never answered, p1 has stopped, n1 answers, and the last is no process of Tako.
    - interval: 1m
      input_series:
          - {series: 'up{job="tako-coordinators",instance="c1"}', values: '0x20'}
          - {series: 'up{job="store",instance="p1"}', values: '1 1 0x18'}
          - {series: 'tako_epoch{job="store",instance="p1"}', values: '1 1 stale'}
          - {series: 'up{job="tako",instance="n1"}', values: '1x20'}
          - {series: 'up{job="mail",instance="m1"}', values: '0x20'}
      alert_rule_test:
          - eval_time: 4m
            alertname: TakoUnreachable
            exp_alerts: []
          - eval_time: 15m
            alertname: TakoUnreachable
            exp_alerts:
                - exp_labels: {job: tako-coordinators, instance: c1}
                  exp_annotations: {summary: "c1 gives no metrics: it is down, or refuses the token or certificate of Prometheus"}
                - exp_labels: {job: store, instance: p1}
                  exp_annotations: {summary: "p1 gives no metrics: it is down, or refuses the token or certificate of Prometheus"}
    # The test's time begins at 0. The first certificate expires in ten days, the second in thirty.
    - interval: 1m
      input_series:
          - {series: 'tako_certificate_expires_timestamp_seconds{instance="n1"}', values: '864060x10'}
      alert_rule_test:
          - eval_time: 1m
            alertname: TakoCertificateEnds
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "the certificate of n1 expires in 10d 0h 0m 0s"}
    - interval: 1m
      input_series:
          - {series: 'tako_certificate_expires_timestamp_seconds{instance="n1"}', values: '2592000x10'}
      alert_rule_test:
          - eval_time: 1m
            alertname: TakoCertificateEnds
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_replaced_nodes{instance="n1"}', values: '1x20'}
      alert_rule_test:
          - eval_time: 10m
            alertname: TakoNodeReplaced
            exp_alerts: []
          - eval_time: 16m
            alertname: TakoNodeReplaced
            exp_alerts:
                - exp_annotations: {summary: "A node is replaced: start it again, or detach it"}
    - interval: 1m
      input_series:
          - {series: 'tako_asleep{instance="held"}', values: '1x20'}
          - {series: 'tako_held_requests_total{instance="held"}', values: '0 0 1x18'}
          - {series: 'tako_asleep{instance="failed"}', values: '1x20'}
          - {series: 'tako_requests_failed_total{instance="failed",operation="read"}', values: '0 0 1x18'}
          - {series: 'tako_asleep{instance="idle"}', values: '1x20'}
          - {series: 'tako_held_requests_total{instance="idle"}', values: '5x20'}
          - {series: 'tako_asleep{instance="woken"}', values: '1x4 0x15'}
          - {series: 'tako_held_requests_total{instance="woken"}', values: '0 0 1x18'}
      alert_rule_test:
          - eval_time: 13m
            alertname: TakoStaysAsleep
            exp_alerts:
                - exp_labels: {instance: held}
                  exp_annotations: {summary: "held has requests, but no node joins the sleeping cluster: see tako autoscale"}
                - exp_labels: {instance: failed}
                  exp_annotations: {summary: "failed has requests, but no node joins the sleeping cluster: see tako autoscale"}
    - interval: 1m
      input_series:
          - {series: 'tako_disk_fault{instance="n1"}', values: '1x10'}
          - {series: 'tako_disk_fault{instance="n2"}', values: '0x10'}
          - {series: 'tako_disk_fault{instance="n3"}', values: '1x10'}
          - {series: 'tako_journal_failed{instance="n3"}', values: '1x10'}
      alert_rule_test:
          - eval_time: 3m
            alertname: TakoDiskFault
            exp_alerts:
                - exp_labels: {instance: n1}
                  exp_annotations: {summary: "n1 takes no writes: its disk is full or hangs; see tako ctl status"}
    - interval: 1m
      input_series:
          - {series: 'tako_whole{instance="n1"}', values: '0x20'}
          - {series: 'tako_whole{instance="n2"}', values: '1x20'}
      alert_rule_test:
          - eval_time: 12m
            alertname: TakoNotWhole
            exp_alerts:
                - exp_labels: {}
                  exp_annotations: {summary: "the cluster is not healthy: tako ctl status names the cause"}
    - interval: 1m
      input_series:
          - {series: 'tako_whole{instance="n1"}', values: '0x5 1x15'}
          - {series: 'tako_whole{instance="p1"}', values: '0x20'}
          - {series: 'tako_asleep{instance="p1"}', values: '1x20'}
      alert_rule_test:
          - eval_time: 12m
            alertname: TakoNotWhole
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_unstored_age_seconds{instance="n1"}', values: '0+60x10'}
      alert_rule_test:
          - eval_time: 5m
            alertname: TakoWritesUnstored
            exp_alerts:
                - exp_labels: {}
                  exp_annotations: {summary: "the object store lacks the writes of the last 5m 0s: see tako ctl status"}
    - interval: 1m
      input_series:
          - {series: 'tako_unstored_age_seconds{instance="n1"}', values: '11x10'}
      alert_rule_test:
          - eval_time: 5m
            alertname: TakoWritesUnstored
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_damage{instance="n1"}', values: '1x10'}
      alert_rule_test:
          - eval_time: 1m
            alertname: TakoDamage
            exp_alerts:
                - exp_labels: {}
                  exp_annotations: {summary: "stored data or a file of tokens or certificates is damaged: tako ctl status names it, with its cure"}
    - interval: 1m
      input_series:
          - {series: 'tako_damage{instance="n1"}', values: '0x10'}
      alert_rule_test:
          - eval_time: 1m
            alertname: TakoDamage
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_last_loss_timestamp_seconds{instance="n1"}', values: '0 0 100x90'}
      alert_rule_test:
          - eval_time: 5m
            alertname: TakoLoss
            exp_alerts:
                - exp_labels: {}
                  exp_annotations: {summary: "acknowledged writes were lost, or may have been: tako ctl status names them"}
    - interval: 1m
      input_series:
          - {series: 'tako_last_loss_timestamp_seconds{instance="n1"}', values: '0 0 100x90'}
      alert_rule_test:
          - eval_time: 70m
            alertname: TakoLoss
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_last_loss_timestamp_seconds{instance="n1"}', values: '0x10'}
      alert_rule_test:
          - eval_time: 5m
            alertname: TakoLoss
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_history_since_timestamp_seconds{instance="n1",of="values"}', values: '1000x60 0x30'}
          - {series: 'tako_asleep{instance="n1"}', values: '0x90'}
      alert_rule_test:
          - eval_time: 70m
            alertname: TakoHistoryErased
            exp_alerts:
                - exp_labels: {of: values}
                  exp_annotations: {summary: "values cannot go back as far as an hour ago: check history and segment_history"}
    - interval: 1m
      input_series:
          - {series: 'tako_history_since_timestamp_seconds{instance="n1",of="values"}', values: '1000x60 80000x30'}
          - {series: 'tako_asleep{instance="n1"}', values: '0x90'}
      alert_rule_test:
          - eval_time: 70m
            alertname: TakoHistoryErased
            exp_alerts:
                - exp_labels: {of: values}
                  exp_annotations: {summary: "values cannot go back as far as an hour ago: check history and segment_history"}
    - interval: 1m
      input_series:
          - {series: 'tako_history_since_timestamp_seconds{instance="n1",of="values"}', values: '1000+60x90'}
          - {series: 'tako_asleep{instance="n1"}', values: '0x90'}
      alert_rule_test:
          - eval_time: 70m
            alertname: TakoHistoryErased
            exp_alerts: []
    - interval: 1m
      input_series:
          - {series: 'tako_history_since_timestamp_seconds{instance="n1",of="values"}', values: '0x60 80000x30'}
          - {series: 'tako_asleep{instance="n1"}', values: '0x90'}
      alert_rule_test:
          - eval_time: 70m
            alertname: TakoHistoryErased
            exp_alerts: []
