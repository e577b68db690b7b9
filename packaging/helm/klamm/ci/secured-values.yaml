# Dedicated controllers with TLS, SASL, ACLs, racks, node ports, the schema registry and a ServiceMonitor.
controllers:
  dedicated: true
  antiAffinity: hard
tls:
  enabled: true
  secretName: tls
sasl:
  enabled: true
  mechanisms: [SCRAM-SHA-512, SCRAM-SHA-256, PLAIN]
  usersSecretName: users
  nodeUsersSecretName: node-users
authorization:
  enabled: true
  superUsers: ["User:admin"]
schemaRegistry:
  enabled: true
rack:
  enabled: true
external:
  enabled: true
  tlsSecretName: external-tls
networkPolicy:
  metrics:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
serviceMonitor:
  enabled: true
  labels:
    release: prometheus
config:
  log.segment.bytes: 536870912
  log.cleanup.policy: [delete]
  auto.create.topics.enable: false
