# promtool test rules alerts.test.yml: each alert is silent after 9 minutes, and fires after 25.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="ottla",instance="a"}', values: 1x9 0x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaNodeDown }
      - eval_time: 25m
        alertname: OttlaNodeDown
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: a }
            exp_annotations: { summary: "A node does not answer scrapes." }
  - interval: 1m
    input_series:
      - { series: 'ottla_ready{job="ottla",instance="a"}', values: 1x9 0x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaNotReady }
      - eval_time: 25m
        alertname: OttlaNotReady
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "A node does not serve. Its /readyz says why." }
  - interval: 1m
    input_series:
      - { series: 'kafka_controller_kafkacontroller_activecontrollercount{job="ottla",instance="a"}', values: 1x9 0x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaNoActiveController }
      - eval_time: 25m
        alertname: OttlaNoActiveController
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla }
            exp_annotations: { summary: "The quorum has no leader. Run ottla cluster health." }
  - interval: 1m
    input_series:
      - { series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="ottla",instance="a"}', values: 0x9 2x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaOfflinePartitions }
      - eval_time: 25m
        alertname: OttlaOfflinePartitions
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: a }
            exp_annotations: { summary: "Partitions have no leader. Run ottla topic describe --unavailable." }
  - interval: 1m
    input_series:
      - { series: 'kafka_server_replicamanager_underminisrpartitioncount{job="ottla",instance="a"}', values: 0x9 2x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaUnderMinIsr }
      - eval_time: 25m
        alertname: OttlaUnderMinIsr
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: a }
            exp_annotations: { summary: "Partitions refuse writes with acks=all." }
  - interval: 1m
    input_series:
      - { series: 'kafka_server_replicamanager_underreplicatedpartitions{job="ottla",instance="a"}', values: 0x6 3x33 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaUnderReplicated }
      - eval_time: 25m
        alertname: OttlaUnderReplicated
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "Replicas are out of sync. Run ottla topic describe --under-replicated." }
  - interval: 1m
    input_series:
      - { series: 'kafka_controller_controllerstats_uncleanleaderelections_total{job="ottla",instance="a"}', values: 0x9 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaUncleanElection }
      - eval_time: 25m
        alertname: OttlaUncleanElection
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: a }
            exp_annotations: { summary: "A replica that may lack records was elected." }
  - interval: 1m
    input_series:
      - { series: 'kafka_log_logmanager_offlinelogdirectorycount{job="ottla",instance="a"}', values: 0x9 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaOfflineLogDirectory }
      - eval_time: 25m
        alertname: OttlaOfflineLogDirectory
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: a }
            exp_annotations: { summary: "A disk has failed. Run ottla cluster disks." }
  - interval: 1m
    input_series:
      - { series: 'ottla_disk_reserve_intact{job="ottla",instance="a"}', values: 1x9 0x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaDiskFull }
      - eval_time: 25m
        alertname: OttlaDiskFull
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: a }
            exp_annotations: { summary: "A disk is full, and records are refused." }
  - interval: 1m
    input_series:
      - { series: 'ottla_disk_usable_bytes{job="ottla",instance="a"}', values: 16x9 14x30 }
      - { series: 'ottla_disk_total_bytes{job="ottla",instance="a"}', values: 100x40 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaDiskFillsUp }
      - eval_time: 25m
        alertname: OttlaDiskFillsUp
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "A disk has less than 15 % free." }
  - interval: 1m
    input_series:
      - { series: 'ottla_slow_disk{job="ottla",instance="a"}', values: 0x7 1x32 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaSlowDisk }
      - eval_time: 25m
        alertname: OttlaSlowDisk
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "An fsync takes over a second again and again." }
  - interval: 1m
    input_series:
      - { series: 'ottla_consumergroup_lag_seconds{job="ottla",instance="a",consumergroup="g"}', values: 900x40 }
      - { series: 'kafka_consumergroup_members{job="ottla",instance="a",consumergroup="g"}', values: 0x9 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaConsumerLag }
      - eval_time: 25m
        alertname: OttlaConsumerLag
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, consumergroup: g }
            exp_annotations: { summary: "A group with members is over five minutes behind." }
  - interval: 1m
    input_series:
      - { series: 'kafka_consumergroup_members{job="ottla",instance="a",consumergroup="dead"}', values: 1x9 stale }
      - { series: 'kafka_consumergroup_members{job="ottla",instance="b",consumergroup="dead"}', values: _x10 0x30 }
      - { series: 'ottla_consumergroup_lag_seconds{job="ottla",instance="b",consumergroup="dead"}', values: 900x40 }
      - { series: 'kafka_consumergroup_members{job="ottla",instance="a",consumergroup="given-up"}', values: 0x40 }
      - { series: 'ottla_consumergroup_lag_seconds{job="ottla",instance="a",consumergroup="given-up"}', values: 900x40 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaConsumerGone }
      - eval_time: 25m
        alertname: OttlaConsumerGone
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, consumergroup: dead }
            exp_annotations: { summary: "A group has lost all its members, and is over five minutes behind." }
  - interval: 1m
    input_series:
      - { series: 'ottla_certificate_expiry_timestamp_seconds{job="ottla",instance="a"}', values: 1210200x40 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaCertificateExpires }
      - eval_time: 25m
        alertname: OttlaCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "A certificate expires within 14 days. Renew it." }
  - interval: 1m
    input_series:
      - { series: 'kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent{job="ottla",instance="a"}', values: 0.5x9 0.1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaBusy }
      - eval_time: 25m
        alertname: OttlaBusy
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "The threads that serve are idle for less than a fifth of the time." }
  - interval: 1m
    input_series:
      - { series: 'process_open_fds{job="ottla",instance="a"}', values: 70x9 90x30 }
      - { series: 'process_max_fds{job="ottla",instance="a"}', values: 100x40 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaFewDescriptors }
      - eval_time: 25m
        alertname: OttlaFewDescriptors
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "The node is running out of file descriptors." }
  - interval: 1m
    input_series:
      - { series: 'ottla_metrics_series_dropped{job="ottla",instance="a"}', values: 0x9 5x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaMetricsCut }
      - eval_time: 25m
        alertname: OttlaMetricsCut
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "Series are dropped. Raise metrics.series.max." }
  - interval: 1m
    input_series:
      - { series: 'ottla_share_dead_letters_waiting{job="ottla",instance="a"}', values: 0x9 5x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaDeadLettersWait }
      - eval_time: 25m
        alertname: OttlaDeadLettersWait
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "A share group cannot write its dead letters. The broker's log says why." }
  - interval: 1m
    input_series:
      - { series: 'ottla_object_store_failing{job="ottla",instance="a"}', values: 0x9 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaObjectStoreFails }
      - eval_time: 25m
        alertname: OttlaObjectStoreFails
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "Uploads fail, and records stay on the disks. The broker's log says why." }
  - interval: 1m
    input_series:
      - { series: 'ottla_backup_age_seconds{job="ottla",instance="a"}', values: 10x9 600x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaBackupBehind }
      - eval_time: 25m
        alertname: OttlaBackupBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations: { summary: "There is no recent complete restore point. Run ottla cluster health." }
  - interval: 1m
    input_series:
      - { series: 'ottla_trouble{job="ottla",instance="a",kind="store_damaged"}', values: 0x9 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaObjectStoreDamaged }
      - eval_time: 25m
        alertname: OttlaObjectStoreDamaged
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: a, kind: store_damaged }
            exp_annotations: { summary: "Objects in the store are lost or corrupt. Run ottla cluster health." }
  - interval: 1m
    input_series:
      - { series: 'ottla_trouble{job="ottla",instance="a",kind="backup_options"}', values: 0x9 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaBackupMisconfigured }
      - eval_time: 25m
        alertname: OttlaBackupMisconfigured
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a, kind: backup_options }
            exp_annotations: { summary: "The brokers differ in their options for the backup. Run ottla cluster health." }
  - interval: 1m
    input_series:
      - { series: 'ottla_trouble{job="ottla",instance="a",kind="replica_damaged"}', values: 0x9 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaReplicaDamaged }
      - eval_time: 25m
        alertname: OttlaReplicaDamaged
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: a, kind: replica_damaged }
            exp_annotations: { summary: "A replica is corrupt, and was not repaired. Run ottla cluster health." }
  - interval: 1m
    input_series:
      - { series: 'ottla_trouble{job="ottla",instance="a",kind="coordinator_memory"}', values: 0x9 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaCoordinatorMemory }
      - eval_time: 25m
        alertname: OttlaCoordinatorMemory
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a, kind: coordinator_memory }
            exp_annotations: { summary: "Groups or transactional ids pile up, and new ones will be refused. Run ottla cluster health." }
  - interval: 1m
    input_series:
      - { series: 'ottla_trouble{job="ottla",instance="a",kind="compaction_failing"}', values: 0x9 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaCompactionFails }
      - eval_time: 25m
        alertname: OttlaCompactionFails
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a, kind: compaction_failing }
            exp_annotations: { summary: "A partition cannot be compacted, and grows. Run ottla cluster health." }
  - interval: 1m
    input_series:
      - { series: 'ottla_trouble{job="ottla",instance="a",kind="transaction_blocked"}', values: 0x9 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: OttlaTransactionBlocked }
      - eval_time: 25m
        alertname: OttlaTransactionBlocked
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: a, kind: transaction_blocked }
            exp_annotations: { summary: "A transaction does not end, and read_committed consumers wait. Run ottla cluster health." }
  - interval: 1m
    input_series:
      - { series: 'ottla_mirror_round_age_seconds{job="ottla-mirror",instance="a"}', values: 5x9 65+60x30 }
      - { series: 'up{job="ottla-mirror",instance="b"}', values: 1x19 0x20 }
    alert_rule_test:
      - { eval_time: 13m, alertname: OttlaMirrorStalled }
      - eval_time: 25m
        alertname: OttlaMirrorStalled
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla-mirror, instance: a }
            exp_annotations: { summary: "The copy of another cluster is not current. Run ottla mirror status." }
          - exp_labels: { severity: warning, job: ottla-mirror, instance: b }
            exp_annotations: { summary: "The copy of another cluster is not current. Run ottla mirror status." }
