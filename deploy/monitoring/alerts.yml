# Alert rules for Prometheus. They expect the nodes of a cluster in the job "ottla". docs/alerts.md says what to do for each.
groups:
  - name: ottla
    rules:
      - alert: OttlaNodeDown
        expr: up{job="ottla"} == 0
        for: 2m
        labels: { severity: critical }
        annotations: { summary: "A node does not answer scrapes." }
      - alert: OttlaNotReady
        expr: ottla_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "A node does not serve. Its /readyz says why." }
      - alert: OttlaNoActiveController
        # Nodes that wait for the quorum at their start do not have the series yet.
        expr: (sum by (job) (kafka_controller_kafkacontroller_activecontrollercount) or 0 * count by (job) (up{job="ottla"})) != 1
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "The quorum has no leader. Run ottla cluster health." }
      - alert: OttlaOfflinePartitions
        expr: kafka_controller_kafkacontroller_offlinepartitionscount > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "Partitions have no leader. Run ottla topic describe --unavailable." }
      - alert: OttlaUnderMinIsr
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "Partitions refuse writes with acks=all." }
      - alert: OttlaUnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Replicas are out of sync. Run ottla topic describe --under-replicated." }
      - alert: OttlaUncleanElection
        expr: increase(kafka_controller_controllerstats_uncleanleaderelections_total[30m]) > 0
        labels: { severity: critical }
        annotations: { summary: "A replica that may lack records was elected." }
      - alert: OttlaOfflineLogDirectory
        expr: kafka_log_logmanager_offlinelogdirectorycount > 0
        labels: { severity: critical }
        annotations: { summary: "A disk has failed. Run ottla cluster disks." }
      - alert: OttlaDiskFull
        expr: ottla_disk_reserve_intact == 0 or on (job, instance) ottla_trouble{kind="disk_full"} > 0
        labels: { severity: critical }
        annotations: { summary: "A disk is full, and records are refused." }
      - alert: OttlaDiskFillsUp
        expr: ottla_disk_usable_bytes / ottla_disk_total_bytes < 0.15
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "A disk has less than 15 % free." }
      - alert: OttlaSlowDisk
        expr: ottla_slow_disk == 1 or on (job, instance) ottla_trouble{kind="disk_slow"} > 0
        for: 3m
        labels: { severity: warning }
        annotations: { summary: "An fsync takes over a second again and again." }
      - alert: OttlaConsumerLag
        expr: max by (job, consumergroup, topic) (ottla_consumergroup_lag_seconds) > 300 and on (job, consumergroup) kafka_consumergroup_members > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "A group with members is over five minutes behind." }
      - alert: OttlaConsumerGone
        # A group that has been empty for a day counts as given up. Its coordinator may have moved meanwhile.
        expr: >
          max by (job, consumergroup, topic) (ottla_consumergroup_lag_seconds) > 300
          and on (job, consumergroup) max_over_time(kafka_consumergroup_members[1d]) > 0
          unless on (job, consumergroup) kafka_consumergroup_members > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "A group has lost all its members, and is over five minutes behind." }
      - alert: OttlaCertificateExpires
        expr: ottla_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations: { summary: "A certificate expires within 14 days. Renew it." }
      - alert: OttlaBusy
        expr: kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent < 0.2
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "The threads that serve are idle for less than a fifth of the time." }
      - alert: OttlaFewDescriptors
        # Connections can run out first: half of the descriptors, at most 8,192, are kept for files.
        expr: >
          process_open_fds{job="ottla"} / process_max_fds > 0.8
          or on (job, instance)
          sum by (job, instance) (kafka_server_socket_server_metrics_connection_count)
            > on (job, instance) 0.6 * (process_max_fds - clamp_max(process_max_fds / 2, 8192))
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "The node is running out of file descriptors." }
      - alert: OttlaMetricsCut
        expr: ottla_metrics_series_dropped > 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "Series are dropped. Raise metrics.series.max." }
      - alert: OttlaDeadLettersWait
        expr: ottla_share_dead_letters_waiting > 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "A share group cannot write its dead letters. The broker's log says why." }
      - alert: OttlaObjectStoreFails
        expr: ottla_object_store_failing > 0 or on (job, instance) ottla_trouble{kind="store_unusable"} > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Uploads fail, and records stay on the disks. The broker's log says why." }
      - alert: OttlaBackupBehind
        expr: ottla_backup_age_seconds > 120
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "There is no recent complete restore point. Run ottla cluster health." }
      - alert: OttlaObjectStoreDamaged
        expr: ottla_trouble{kind="store_damaged"} > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "Objects in the store are lost or corrupt. Run ottla cluster health." }
      - alert: OttlaBackupMisconfigured
        expr: ottla_trouble{kind="backup_options"} > 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "The brokers differ in their options for the backup. Run ottla cluster health." }
      - alert: OttlaReplicaDamaged
        expr: ottla_trouble{kind="replica_damaged"} > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "A replica is corrupt, and was not repaired. Run ottla cluster health." }
      - alert: OttlaCoordinatorMemory
        expr: ottla_trouble{kind="coordinator_memory"} > 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "Groups or transactional ids pile up, and new ones will be refused. Run ottla cluster health." }
      - alert: OttlaCompactionFails
        expr: ottla_trouble{kind="compaction_failing"} > 0
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "A partition cannot be compacted, and grows. Run ottla cluster health." }
      - alert: OttlaTransactionBlocked
        expr: ottla_trouble{kind="transaction_blocked"} > 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "A transaction does not end, and read_committed consumers wait. Run ottla cluster health." }
      - alert: OttlaMirrorStalled
        # The processes of `ottla mirror run --metrics` belong in a job of their own. A round counts only if no partition has stopped.
        expr: ottla_mirror_round_age_seconds > 300 or up{job="ottla-mirror"} == 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "The copy of another cluster is not current. Run ottla mirror status." }
