apiVersion: v2
name: klamm
description: An Apache Kafka cluster of Klamm nodes, in KRaft mode
type: application
version: 0.6.0
appVersion: "0.6.0"
kubeVersion: ">=1.27.0-0"
keywords: [kafka, kraft, streaming]
