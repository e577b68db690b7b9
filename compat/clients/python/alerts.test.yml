# Rule tests for `promtool test rules`, which monitoring.py runs. They cover what the case outage-alerts cannot cause in seconds.
rule_files: [../../../config/monitoring/alerts.yml]
tests:
  - name: a job with another name alerts when a node dies, and when its targets disappear
    interval: 1m
    input_series:
      - {series: 'up{job="kafka",instance="1"}', values: 1+0x20 stale}
      - {series: 'up{job="kafka",instance="2"}', values: 1+0x10 0+0x9 stale}
      - {series: 'up{job="other",instance="3"}', values: 0+0x40}
      - {series: 'klamm_build_info{job="kafka",instance="1"}', values: 1+0x20 stale}
      - {series: 'klamm_build_info{job="kafka",instance="2"}', values: 1+0x10 stale}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka",instance="2"}', values: 1+0x10 stale}
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="NodeDown"}', value: 1}, {labels: '{alertname="NoActiveController"}', value: 1}]
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="NoNodesScraped"}', value: 1}]
  - name: a hanging transaction and a failed snapshot alert, and both alerts clear
    interval: 1m
    input_series:
      - {series: klamm_build_info, values: 1+0x200}
      - {series: kafka_controller_kafkacontroller_activecontrollercount, values: 1+0x200}
      - {series: kafka_server_replicamanager_partitionswithlatetransactionscount, values: 0+0x9 1+0x9 0+0x180}
      - {series: kafka_controller_kafkacontroller_metadataerrorcount, values: 0+0x9 1+0x190}
      - {series: kafka_server_brokermetadatametrics_metadata_apply_error_count, values: 0+0x9 1+0x190}
    promql_expr_test:
      - expr: *firing
        eval_time: 18m
        exp_samples: [{labels: '{alertname="HangingTransactions"}', value: 1}, {labels: '{alertname="MetadataSnapshotsFail"}', value: 1}]
      - expr: *firing
        eval_time: 140m
        exp_samples: []
  - name: the alert for a stuck group continues when its leader's restart resets the lag in seconds
    interval: 1m
    input_series:
      - {series: klamm_build_info, values: 1+0x60}
      - {series: kafka_controller_kafkacontroller_activecontrollercount, values: 1+0x60}
      - {series: 'kafka_consumergroup_lag_seconds{consumergroup="g",topic="t"}', values: 0+60x19 0+60x19 0+0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 23m
        exp_samples: &behind [{labels: '{alertname="GroupFallsBehind"}', value: 1}]
      - expr: *firing
        eval_time: 28m
        exp_samples: *behind
      - expr: *firing
        eval_time: 47m
        exp_samples: []
