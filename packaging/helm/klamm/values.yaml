# docs/operating/kubernetes.md explains these values.

image:
  # Push Klamm's image to a registry that your cluster can pull from, and name it here.
  repository: localhost/klamm
  # The default is the chart's appVersion.
  tag: ""
  # A digest takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The prefix of all object names. The default is derived from the release's name.
fullnameOverride: ""
clusterDomain: cluster.local
# How long the cluster's DNS caches a record. A new pod waits this long before it starts its node, because it has a new address.
dnsCacheSeconds: 30
# Kafka's cluster ID. By default, existing volumes keep their ID, and the first controller of a new cluster generates one.
clusterId: ""

brokers:
  replicas: 3
  resources:
    requests:
      cpu: 500m
      memory: 1Gi
  persistence:
    # Without persistence, a node loses its data whenever its pod is replaced.
    enabled: true
    size: 20Gi
    # An empty name selects the default storage class.
    storageClass: ""
  # `soft` prefers different Kubernetes nodes for the pods, and `hard` requires them. `affinity` replaces this rule.
  antiAffinity: soft
  affinity: {}
  nodeSelector: {}
  tolerations: []
  # Replaces the default, which spreads the pods over the values of rack.nodeLabel.
  topologySpreadConstraints: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}

controllers:
  # Unless they are dedicated, the first brokers are also the controllers, so there are at most brokers.replicas of them.
  replicas: 3
  # Whether the controllers have their own pods. This cannot be changed after the installation.
  dedicated: false
  # With `auto` or true, the first controller founds the quorum once all pods report empty volumes. With false, it never does.
  bootstrap: auto
  # Makes each new pod wait instead of starting its node, for the steps in docs/operating/quorum-recovery.md.
  recovery: false
  # Allows lowering the number of controllers by one. The manual describes the procedure.
  allowRemoval: false
  # The remaining values apply only to dedicated controllers.
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
  persistence:
    # Without persistence, a node loses its data whenever its pod is replaced.
    enabled: true
    size: 5Gi
    # An empty name selects the default storage class.
    storageClass: ""
  # `soft` prefers different Kubernetes nodes for the pods, and `hard` requires them. `affinity` replaces this rule.
  antiAffinity: soft
  affinity: {}
  nodeSelector: {}
  tolerations: []
  # Replaces the default, which spreads the pods over the values of rack.nodeLabel.
  topologySpreadConstraints: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}

# Properties for all nodes, for example `log.retention.hours: 24`. A change restarts the nodes one at a time.
config: {}

rollingUpdate:
  # How long a pod that is being deleted waits until its node is safe to stop.
  safeToStopSeconds: 300
  # The time for the controlled shutdown that follows.
  shutdownSeconds: 120

scaling:
  # Whether an upgrade that adds brokers also moves their share of the existing replicas to them.
  rebalance: true
  # The number of brokers before this upgrade. It applies only under `helm template`, which cannot look it up in the cluster.
  previousBrokers: 0

podDisruptionBudget:
  enabled: true

rack:
  # Sets broker.rack to a label of the Kubernetes node. This needs a ClusterRole that may get Nodes.
  enabled: false
  nodeLabel: topology.kubernetes.io/zone

tls:
  # Encrypts all Kafka listeners. This cannot be changed after the installation.
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt in PEM format.
  secretName: ""

sasl:
  # Requires authentication on all Kafka listeners. This cannot be changed after the installation.
  enabled: false
  # The mechanisms for clients: SCRAM-SHA-512, SCRAM-SHA-256 and PLAIN.
  mechanisms: [SCRAM-SHA-512]
  # A Secret in which each key is the name of a client's user, and its value is the password.
  usersSecretName: ""
  # A Secret of the same form for the nodes themselves. Its users are super users.
  nodeUsersSecretName: ""
  # The key of that Secret with which the nodes authenticate.
  nodeUser: node

authorization:
  # Enforces ACLs. Needs sasl.enabled.
  enabled: false
  # Principals such as User:admin.
  superUsers: []

schemaRegistry:
  # Serves the schema registry on port 8081 of the brokers and their Service, inside Kubernetes only. It uses HTTPS with
  # tls.enabled, and requires the password of a client's user with sasl.enabled.
  enabled: false

external:
  # Gives each broker a Service for clients outside Kubernetes.
  enabled: false
  # NodePort or LoadBalancer.
  type: NodePort
  # The address of a broker, in which {id} stands for its node ID. The default for NodePort is its host's IP address.
  host: ""
  # With NodePort, broker N uses firstNodePort + N, and the bootstrap Service uses firstNodePort - 1.
  firstNodePort: 31100
  # Annotations of the Services. {id} stands for the node ID, or for "bootstrap".
  annotations: {}
  loadBalancerSourceRanges: []
  # A Secret with tls.crt and tls.key for this listener. The default is tls.secretName.
  tlsSecretName: ""
  # Allows external access without sasl.enabled.
  allowAnonymous: false

networkPolicy:
  # Closes the controller, inter-broker and metrics ports to all other pods.
  enabled: true
  # The NetworkPolicy peers that may use the client port and the schema registry. An empty list allows all.
  clients: []
  # The NetworkPolicy peers that may read the metrics, which name topics, groups and users. An empty list allows none. Example:
  # - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  metrics: []

serviceMonitor:
  # Needs the Prometheus Operator, and networkPolicy.metrics.
  enabled: false
  interval: 30s
  labels: {}

serviceAccount:
  annotations: {}

jobs:
  # The time limit of each Job that runs during an installation or upgrade.
  timeoutSeconds: 3600
  # Keeps Argo CD from deleting the PersistentVolumeClaims. This needs a Role and access to the API server. Turning it off is safe
  # unless Argo CD tracks resources by the label app.kubernetes.io/instance. `helm install` and `helm upgrade` ignore it.
  protectClaims: true
  # A ResourceQuota can reject a pod that lacks any of these four values.
  resources:
    requests:
      cpu: 50m
      memory: 64Mi
    limits:
      cpu: 500m
      memory: 512Mi
  # The Jobs have the brokers' tolerations.
  nodeSelector: {}
  labels: {}
  annotations: {}
  podLabels: {}
  podAnnotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

extraEnv: []
extraVolumes: []
extraVolumeMounts: []
