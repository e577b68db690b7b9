# Alert rules for Prometheus, based on the metrics of `klamm.metrics.listeners`. They assume one job per cluster. If the job is
# not named klamm, NodeDown covers only the nodes that have responded in the last day. Each rule states the problem (summary)
# and the remedy (action).
groups:
  - name: klamm
    rules:
      - alert: NodeDown
        expr: up == 0 and on (job, instance) (up{job="klamm"} or last_over_time(klamm_build_info[1d]))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not responding."
          action: Check the last line of the node's log for the reason it exited, fix the cause, and restart the node.
      # With service discovery, a dead node can leave the targets instead of being down.
      - alert: NoNodesScraped
        expr: absent(up{job="klamm"} or klamm_build_info)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus receives no metrics from any node.
          action: Start the nodes, and check Prometheus's targets.
      # The second half covers a cluster in which no controller responds.
      - alert: NoActiveController
        expr: (sum by (job) (kafka_controller_kafkacontroller_activecontrollercount) or 0 * count by (job) (up{job="klamm"} or klamm_build_info)) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has {{ $value }} active controllers; partition leaders cannot be elected.
          action: Start a majority of the controllers, and check the network between them.
      - alert: PartitionsWithoutLeader
        expr: max by (job) (kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions are offline and unavailable for reads and writes."
          action: Start the brokers shown on the console's Cluster page. An unclean election is the last resort and loses records.
      - alert: PartitionsUnderMinimum
        expr: sum by (job) (kafka_server_replicamanager_underminisrpartitioncount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions are under min.insync.replicas and reject produce requests with acks=all."
          action: Restore the replicas listed on the console's Cluster page, and do not stop any more brokers.
      - alert: PartitionsUnderReplicated
        expr: sum by (job) (kafka_server_replicamanager_underreplicatedpartitions) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions are under-replicated."
          action: Check the disk and network of the broker listed in the console, and check for leftover reassignment throttles.
      - alert: UncleanLeaderElection
        expr: sum by (job) (increase(kafka_controller_controllerstats_uncleanleaderelections_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A replica that may lack committed records became a partition leader."
          action: Find the partitions that changed their leader in the logs, and check with their owners whether records were lost.
      - alert: BrokerImpaired
        expr: sum by (job) (increase(klamm_controller_self_healing_actions_total[30m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The controller moved leadership away from a broker that was silent or could not lead.
          action: Search the controller's log for "Fencing broker" and "Demoting broker", and check that broker's network and disks.
      - alert: BrokerIsolated
        expr: klamm_broker_isolated > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no other node, so writes to it with acks=1 can be lost."
          action: Repair the broker's network. If the other nodes are running, stop the broker until then.
      - alert: BrokerUnreachable
        expr: klamm_broker_unreachable > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The other brokers cannot replicate from {{ $labels.instance }}."
          action: Check the firewall rules, the MTU and the advertised address of its inter-broker listener.
      - alert: FollowerExcluded
        expr: klamm_replica_excluded_followers > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps a slow follower out of its ISRs."
          action: Search this broker's log for "excluding a follower", and check that follower's disks and network path.
      - alert: BrokerFenced
        expr: max by (job) (kafka_controller_kafkacontroller_fencedbrokercount) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} brokers are fenced."
          action: Start the brokers, or remove them permanently with klamm brokers decommission.
      - alert: LogDirectoryFailed
        expr: kafka_log_logmanager_offlinelogdirectorycount > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has an offline log directory."
          action: Repair or replace the disk, then restart the broker. Its replicas are restored from their leaders.
      - alert: DiskSpaceLow
        expr: klamm_log_directory_free_bytes / klamm_log_directory_capacity_bytes < 0.15
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.logDirectory }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} free disk space."
          action: Lower the retention of the largest topics, move replicas to another disk, or add disk space.
      - alert: DiskFillsUp
        expr: predict_linear(klamm_log_directory_free_bytes[1h], 4 * 3600) < 0 and klamm_log_directory_free_bytes / klamm_log_directory_capacity_bytes < 0.4
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "At the last hour's rate, {{ $labels.logDirectory }} on {{ $labels.instance }} will be full within four hours."
          action: Follow "Disk full" in docs/operating/disk-failures.md before producers are throttled and then rejected.
      - alert: DiskHung
        expr: klamm_log_directory_hang_seconds > 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A write on {{ $labels.instance }} has not returned for {{ $value }} seconds."
          action: Check the disk, and follow "Hung disk" in docs/operating/disk-failures.md.
      - alert: DiskSlow
        expr: rate(klamm_log_directory_slow_ms_total[5m]) > 100
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes to {{ $labels.logDirectory }} on {{ $labels.instance }} are late for more than a tenth of the time."
          action: Follow "Slow disk" in docs/operating/disk-failures.md.
      - alert: DamagedSegments
        expr: klamm_log_damaged_segments > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} corrupt segments that have not been repaired from another replica."
          action: Check the disk, and follow "Data corruption" in docs/operating/disk-failures.md.
      - alert: RecordsSetAside
        expr: klamm_log_set_aside_bytes{kind="committed"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has set aside {{ $value }} bytes of {{ $labels.kind }} records that their partitions may lack."
          action: Run klamm status, and follow "Set-aside records" in docs/operating/power-loss.md.
      # The second half covers a broker that discards the records before its first scrape after a long absence.
      - alert: CommittedRecordsDiscarded
        expr: increase(klamm_log_committed_discards_total[1h]) > 0 or (klamm_log_committed_discards_total > 0 unless klamm_log_committed_discards_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has discarded committed records that their leader lacks, and could not set them aside."
          action: Search the broker's log for "discarding the committed", and follow "Checking consumers after a loss" in docs/operating/power-loss.md.
      - alert: PartitionsUncleanable
        expr: kafka_log_logcleanermanager_uncleanable_partitions_count > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot compact {{ $value }} partitions, so they keep growing."
          action: Find the partition and the reason in the broker's log before the disk is full.
      - alert: HangingTransactions
        expr: kafka_server_replicamanager_partitionswithlatetransactionscount > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Hanging transactions block read_committed consumers on {{ $value }} partitions of {{ $labels.instance }}."
          action: Follow "Hanging transactions" in docs/operating/troubleshooting.md.
      - alert: MetadataSnapshotsFail
        expr: delta(kafka_server_brokermetadatametrics_metadata_apply_error_count[2h]) > 0 or delta(kafka_controller_kafkacontroller_metadataerrorcount[2h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not write a metadata snapshot, so its metadata log keeps growing."
          action: Find the reason in the node's log, and check the disk of its metadata log directory.
      - alert: GroupFallsBehind
        expr: max by (job, consumergroup, topic) (kafka_consumergroup_lag_seconds) > 300
        for: 5m
        # After a leader's restart, the lag in seconds can start again at zero.
        keep_firing_for: 6m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} has a consumer lag of {{ $value | humanizeDuration }} on {{ $labels.topic }}."
          action: Open the group in the console. Start its consumers if it has no members, or add more if all partitions lag.
      - alert: LagUnknown
        expr: klamm_group_lag_unknown > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot compute the consumer lag of some of its groups."
          action: Restore the leaders of the groups' partitions, or grant the broker's principal Read permission on their topics.
      - alert: ProducesAreSlow
        expr: kafka_network_requestmetrics_totaltimems{request="Produce", quantile="0.99"} > 500
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile produce latency on {{ $labels.instance }} is {{ $value }} ms."
          action: Check the dashboard's latency breakdown. High local time means a slow disk, high remote time a slow follower.
      - alert: ProducesFail
        expr: rate(kafka_server_brokertopicmetrics_failedproducerequests_total{topic!=""}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps rejecting records for {{ $labels.topic }}."
          action: Find the error code in the dashboard's Errors panel, and fix the producer or restore the in-sync replicas.
      - alert: FetchesFail
        expr: rate(kafka_server_brokertopicmetrics_failedfetchrequests_total{topic!=""}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps failing to read {{ $labels.topic }}."
          action: Find the error code in the dashboard's Errors panel, and the reason in the broker's log.
      - alert: AuthenticationsFail
        expr: rate(kafka_server_socket_server_metrics_failed_authentication_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients keep failing to authenticate on listener {{ $labels.listener }} of {{ $labels.instance }}."
          action: Find the client's address and the reason in the node's log, and renew its password, token or certificate.
      - alert: NetworkThreadsSaturated
        expr: kafka_network_socketserver_networkprocessoravgidle_percent < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The network threads of {{ $labels.instance }} are idle for only {{ $value | humanizePercentage }} of the time."
          action: Check the node's CPU and disk. Add cores, restore lowered thread settings, or move partitions to other brokers.
      - alert: FileDescriptorsRunOut
        expr: process_open_fds / process_max_fds > 0.9 and on (job, instance) klamm_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          action: Raise the open file limit and restart the node, or find the client that leaks connections.
      - alert: ConnectionsRunOut
        expr: sum by (job, instance) (kafka_server_socket_server_metrics_connection_count) > 0.9 * sum by (job, instance) (klamm_connections_max)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is above 90% of its connection limit."
          action: Find the client that leaks connections, or raise max.connections.
      - alert: CertificateExpires
        expr: klamm_certificate_expiry_seconds < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.listener }} certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          action: Replace the listener's keystore file. The node reloads it without a restart.
      - alert: BalancerStalled
        expr: klamm_balancer_stalled_moves > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replica moves have made no progress for 10 minutes."
          action: Run klamm balance status, which names the cause for each move.
      - alert: BalancerBlocked
        expr: klamm_balancer_blocked_partitions > 0 or klamm_balancer_paused > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The balancer on {{ $labels.instance }} has been unable to start moves for 30 minutes."
          action: Run klamm balance status, which names the missing brokers, racks or disk space.
      - alert: AuditEventsLost
        expr: increase(klamm_audit_lost_events_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lost audit events destined for the {{ $labels.destination }}."
          action: Check that the audit file is writable and that the audit topic has a leader.
      - alert: UploadsFallBehind
        expr: max by (job, instance) (klamm_remote_upload_lag_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been behind with its uploads to remote storage for {{ $value | humanizeDuration }}."
          action: Check the broker's log for errors of the store, and the upload quota. Segments stay on disk until they are uploaded.
