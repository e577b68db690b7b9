# Recording rules for Grafana's kafka-mixin, which expects the metric names of Grafana Cloud's Kafka integration.
groups:
  - name: klamm-kafka-mixin
    rules:
      - record: kafka_server_brokertopicmetrics_bytesinpersec
        expr: kafka_server_brokertopicmetrics_bytesin_total
      - record: kafka_server_brokertopicmetrics_bytesoutpersec
        expr: kafka_server_brokertopicmetrics_bytesout_total
      - record: kafka_server_brokertopicmetrics_messagesinpersec
        expr: kafka_server_brokertopicmetrics_messagesin_total
      - record: kafka_server_brokertopicmetrics_producemessageconversionspersec
        expr: kafka_server_brokertopicmetrics_producemessageconversions_total
      - record: kafka_server_brokertopicmetrics_fetchmessageconversionspersec
        expr: kafka_server_brokertopicmetrics_fetchmessageconversions_total
      - record: kafka_controller_controllerstats_uncleanleaderelectionspersec
        expr: kafka_controller_controllerstats_uncleanleaderelections_total
      # The mixin reads these two as rates. With a count, its alerts would never clear.
      - record: kafka_server_replicamanager_isrexpandspersec
        expr: rate(kafka_server_replicamanager_isrexpands_total[5m])
      - record: kafka_server_replicamanager_isrshrinkspersec
        expr: rate(kafka_server_replicamanager_isrshrinks_total[5m])
      - record: kafka_consumergroup_uncommitted_offsets
        expr: kafka_consumergroup_lag
      - record: kafka_consumer_lag_millis
        expr: 1000 * kafka_consumergroup_lag_seconds
