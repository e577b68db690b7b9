{{/* The defaults that depend on the number of brokers, as a YAML map. */}}
{{- define "klamm.replicationDefaults" -}}
{{- $replicas := min 3 .Values.brokers.replicas -}}
{{- $minIsr := eq $replicas 3 | ternary 2 1 -}}
default.replication.factor: {{ $replicas }}
min.insync.replicas: {{ $minIsr }}
offsets.topic.replication.factor: {{ $replicas }}
transaction.state.log.replication.factor: {{ $replicas }}
transaction.state.log.min.isr: {{ $minIsr }}
share.coordinator.state.topic.replication.factor: {{ $replicas }}
share.coordinator.state.topic.min.isr: {{ $minIsr }}
{{- end -}}

{{/* The scheme of the schema registry, or empty if it is off. After `helm upgrade --reuse-values`, the value may be missing. */}}
{{- define "klamm.registryScheme" -}}
{{- if (.Values.schemaRegistry).enabled }}{{ .Values.tls.enabled | ternary "https" "http" }}{{ end -}}
{{- end -}}

{{/* The properties that all nodes have in common. files/start.sh appends each node's own. */}}
{{- define "klamm.serverProperties" -}}
{{- $protocol := include "klamm.securityProtocol" . -}}
{{- $config := include "klamm.replicationDefaults" . | fromYaml -}}
{{- /* Only controllers need this default, and a node without that role warns about it. */ -}}
{{- if .isBrokerOnly }}{{ $_ := unset $config "default.replication.factor" }}{{ end -}}
{{- /* A broker keeps running without a quorum, because the first controller founds one only while all nodes respond. */ -}}
{{- $_ := set $config "initial.broker.registration.timeout.ms" 2147483647 -}}
{{- if .Values.tls.enabled -}}
{{- /* No principal is derived from the nodes' certificate, so a renewal may change its subject and its names. */ -}}
{{- $_ := set $config "ssl.allow.dn.changes" true -}}
{{- $_ := set $config "ssl.allow.san.changes" true -}}
{{- end -}}
{{- if .Values.rack.enabled -}}
{{- $_ := set $config "replica.selector.class" "org.apache.kafka.common.replica.RackAwareReplicaSelector" -}}
{{- end -}}
{{- if and (include "klamm.registryScheme" .) (not .isControllerOnly) -}}
{{- $_ := set $config "klamm.schema.registry.listeners" (.Values.tls.enabled | ternary "https://0.0.0.0:8081" "http://0.0.0.0:8081") -}}
{{- /* Without SASL, clients are anonymous. The inter-broker listener's mutual TLS must not make the registry reject them. */ -}}
{{- $authenticatesClients := .Values.sasl.enabled -}}
{{- range $key, $value := .Values.config -}}
{{- $needsCertificate := and (hasSuffix "ssl.client.auth" $key) (eq (toString $value | trim | lower) "required") -}}
{{- if or $needsCertificate (eq $key "authorizer.class.name") }}{{ $authenticatesClients = true }}{{ end -}}
{{- end -}}
{{- if and .Values.tls.enabled (not $authenticatesClients) -}}
{{- $_ := set $config "klamm.schema.registry.authentication" "optional" -}}
{{- end -}}
{{- end -}}
{{- range $key, $value := .Values.config }}{{ $_ := set $config $key $value }}{{ end -}}
{{- $providers := list "chart" "chartnode" (get $config "config.providers") | compact -}}
{{- $_ := unset $config "config.providers" -}}
controller.listener.names=CONTROLLER
controller.quorum.bootstrap.servers={{ include "klamm.controllerAddresses" . }}
inter.broker.listener.name=INTERNAL
listener.security.protocol.map=CLIENT:{{ $protocol }},CONTROLLER:{{ $protocol }},INTERNAL:{{ $protocol }},EXTERNAL:{{ $protocol }}
log.dirs=/var/lib/kafka/data/log
klamm.metrics.listeners=0.0.0.0:9404
config.providers={{ join "," $providers }}
{{ include "klamm.fileProvider" . }}
config.providers.chartnode.class=klamm.KubernetesNodeConfigProvider
{{- if .Values.tls.enabled }}
{{ include "klamm.tlsProperties" . }}
{{- if hasKey (include "klamm.secrets" . | fromYaml) "external-tls" }}
listener.name.external.ssl.keystore.location=/tmp/klamm/external-tls.pem
{{- end }}
{{- if not .Values.sasl.enabled }}
listener.name.controller.ssl.client.auth=required
listener.name.internal.ssl.client.auth=required
{{- end }}
{{- end }}
{{- if .Values.sasl.enabled }}
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.controller.protocol=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
listener.name.controller.plain.sasl.jaas.config=${chart:/tmp/klamm:nodes.jaas}
listener.name.internal.plain.sasl.jaas.config=${chart:/tmp/klamm:nodes.jaas}
{{- range $listener := list "client" "external" }}
listener.name.{{ $listener }}.sasl.enabled.mechanisms={{ join "," $.Values.sasl.mechanisms }}
{{- range $.Values.sasl.mechanisms }}
listener.name.{{ $listener }}.{{ lower . }}.sasl.jaas.config=
{{- eq . "PLAIN" | ternary "${chart:/tmp/klamm:users.jaas}" "org.apache.kafka.common.security.scram.ScramLoginModule required;" }}
{{- end }}
{{- end }}
{{- end }}
{{- if .Values.authorization.enabled }}
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
{{- end }}
{{- range $key, $value := $config }}
{{ $key }}={{ include "klamm.propertyValue" $value }}
{{- end }}
{{- end -}}

{{/* The properties with which the chart's scripts connect to the controller and inter-broker listeners. */}}
{{- define "klamm.adminProperties" -}}
security.protocol={{ include "klamm.securityProtocol" . }}
{{- if .Values.tls.enabled }}
{{ include "klamm.tlsProperties" . }}
{{- end }}
{{- if .Values.sasl.enabled }}
config.providers=chart
{{ include "klamm.fileProvider" . }}
sasl.mechanism=PLAIN
sasl.jaas.config=${chart:/tmp/klamm:nodes.jaas}
{{- end }}
{{- end -}}

{{- define "klamm.fileProvider" -}}
config.providers.chart.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
config.providers.chart.param.allowed.paths=/tmp/klamm
{{- end -}}

{{- define "klamm.tlsProperties" -}}
ssl.keystore.type=PEM
ssl.keystore.location=/tmp/klamm/tls.pem
ssl.truststore.type=PEM
ssl.truststore.location=/mnt/klamm/tls/ca.crt
{{- end -}}

{{/* Formats a value for a properties file, which must be ASCII. JSON keeps large numbers out of exponent notation. */}}
{{- define "klamm.propertyValue" -}}
{{- if kindIs "string" . -}}
{{ printf "%+q" . | trimPrefix "\"" | trimSuffix "\"" }}
{{- else if kindIs "slice" . -}}
{{ include "klamm.propertyValue" (join "," .) }}
{{- else -}}
{{ toJson . }}
{{- end -}}
{{- end -}}

{{/* Formats the value of an environment variable, in which Kubernetes would expand $(NAME) and $$. */}}
{{- define "klamm.literalValue" -}}
{{ replace "$" "$$" . | quote }}
{{- end -}}

{{/* The files of the ConfigMap. A change to any of them restarts the nodes. */}}
{{- define "klamm.files" -}}
admin.properties: |
  {{- include "klamm.adminProperties" . | nindent 2 }}
{{ (.Files.Glob "files/*.sh").AsConfig }}
{{- end -}}
