# Rule tests for `promtool test rules`, which monitoring.py runs.
rule_files: [../../../config/monitoring/service-alerts.yml]
tests:
  - name: a healthy, briefly stalled or paused mirror alerts only after a long pause
    interval: 1m
    input_series:
      - {series: 'klamm_mirror_lag_seconds{mirror="m",topic="a"}', values: 1+0x400}
      - {series: 'klamm_mirror_lag_seconds{mirror="m",topic="b"}', values: 0+60x400}
      - {series: 'klamm_mirror_paused_partitions{mirror="m",topic="b"}', values: 1+0x400}
      - {series: 'klamm_mirror_stalled_partitions{mirror="m",topic="a"}', values: 0+0x17 1+0x3 0}
      - {series: 'klamm_mirror_failed_partitions{mirror="m",topic="a"}', values: 0+0x400}
      - {series: 'klamm_mirror_sync_rounds_total{mirror="m",instance="1"}', values: 0+12x5 stale}
      - {series: 'klamm_mirror_sync_rounds_total{mirror="m",instance="2"}', values: _x6 0+12x400}
      - {series: klamm_schema_registry_data_loss, values: 0+0x400}
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: *firing
        eval_time: 370m
        exp_samples: [{labels: '{alertname="MirrorPaused"}', value: 1}]
  - name: each problem alerts once, however many brokers report it
    interval: 1m
    input_series:
      - {series: 'klamm_mirror_lag_seconds{mirror="m",topic="a"}', values: 0+60x20}
      - {series: 'klamm_mirror_paused_partitions{mirror="m",topic="a"}', values: 0+0x20}
      - {series: 'klamm_mirror_failed_partitions{mirror="m",topic="a",instance="1"}', values: 1+0x20}
      - {series: 'klamm_mirror_failed_partitions{mirror="m",topic="a",instance="2"}', values: 2+0x20}
      - {series: 'klamm_mirror_gaps{mirror="m",topic="a"}', values: 1+0x20}
      - {series: 'klamm_mirror_stalled_partitions{mirror="m",topic="a"}', values: 1+0x20}
      - {series: 'klamm_mirror_sync_problems{mirror="m"}', values: 1+0x20}
      - {series: 'klamm_schema_registry_data_loss{instance="1"}', values: 1+0x20}
      - {series: 'klamm_schema_registry_data_loss{instance="2"}', values: 1+0x20}
      - {series: klamm_schema_registry_id_conflicts, values: 1+0x20}
      - {series: klamm_schema_registry_unreadable_records, values: 1+0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="MirrorFailed"}', value: 1}
          - {labels: '{alertname="MirrorGap"}', value: 1}
          - {labels: '{alertname="MirrorLag"}', value: 1}
          - {labels: '{alertname="MirrorStalled"}', value: 1}
          - {labels: '{alertname="MirrorSyncFailing"}', value: 1}
          - {labels: '{alertname="MirrorSyncStopped"}', value: 1}
          - {labels: '{alertname="SchemaRegistryDataLoss"}', value: 1}
          - {labels: '{alertname="SchemaRegistryIdConflicts"}', value: 1}
          - {labels: '{alertname="SchemaRegistryUnreadableRecords"}', value: 1}
