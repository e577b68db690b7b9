# Alert rules for mirroring and the schema registry, in addition to alerts.yml. Their metrics exist only while they are in use.
groups:
  - name: klamm-mirroring
    rules:
      - alert: MirrorFailed
        expr: sum by (job, mirror) (klamm_mirror_failed_partitions) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of mirror {{ $labels.mirror }} have failed. Their copies are kept."
          action: Run klamm mirror status, which names the cause and the remedy for each partition.
      - alert: MirrorGap
        expr: sum by (job, mirror) (klamm_mirror_gaps) > 0
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has {{ $value }} gaps, at which records may be missing."
          action: Run klamm mirror status for the offsets, and raise the retention at the source.
      - alert: MirrorLag
        expr: max by (job, mirror) (klamm_mirror_lag_seconds unless klamm_mirror_paused_partitions > 0) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} lags by {{ $value | humanizeDuration }}."
          action: Check the connection to the source and the mirror's rate limit. Lag is expected during the first copy.
      - alert: MirrorStalled
        expr: sum by (job, mirror) (klamm_mirror_stalled_partitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions of mirror {{ $labels.mirror }} keep retrying after an error, or lack a transaction marker."
          action: Run klamm mirror status, which shows the error.
      - alert: MirrorPaused
        expr: sum by (job, mirror) (klamm_mirror_paused_partitions) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has had paused topics for 6 hours."
          action: Run klamm mirror resume before the source deletes records or tombstones that are not copied yet.
      - alert: MirrorSyncFailing
        expr: max by (job, mirror) (klamm_mirror_sync_problems) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} cannot sync some topics, configs, group offsets or ACLs."
          action: Run klamm mirror status, which lists the problems.
      - alert: MirrorSyncStopped
        expr: count by (job, mirror) (klamm_mirror_lag_seconds) unless sum by (job, mirror) (increase(klamm_mirror_sync_rounds_total[10m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No broker syncs the topics and group offsets of mirror {{ $labels.mirror }}."
          action: Check that the cluster has an active controller, and search the brokers' logs for "metadata sync".
  - name: klamm-schema-registry
    rules:
      - alert: SchemaRegistryDataLoss
        expr: max by (job) (klamm_schema_registry_data_loss) > 0
        labels: {severity: critical}
        annotations:
          summary: The topic _schemas was deleted, truncated or expired.
          action: Follow the registry's error message before you restart a node.
      - alert: SchemaRegistryIdConflicts
        expr: max by (job) (klamm_schema_registry_id_conflicts) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} records of _schemas assign a used ID to another schema."
          action: Stop the other program that writes to _schemas. Delete the conflicting version permanently, and register it again.
      - alert: SchemaRegistryUnreadableRecords
        expr: max by (job) (klamm_schema_registry_unreadable_records) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} records of _schemas cannot be parsed."
          action: If the registry rejects new schemas, reserve the IDs as its error message describes.
