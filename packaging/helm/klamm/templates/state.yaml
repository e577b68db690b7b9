{{- /* Records the facts that later upgrades must respect, and rejects an upgrade that would break the cluster. */ -}}
{{- $fullname := include "klamm.fullname" . -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-cluster" $fullname) | dig "data" dict -}}
{{- $brokers := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-broker" $fullname) -}}
{{- $isFormed := or (eq (get $installed "formed") "true") (gt (dig "status" "readyReplicas" 0 $brokers | int) 0) -}}
{{- if include "klamm.orphanedBrokers" . }}{{ $isFormed = true }}{{ end -}}
{{- $controllers := include "klamm.controllerCount" . | int -}}
{{- $fixed := dict
  "clusterId" (include "klamm.clusterId" .)
  "clusterDomain" .Values.clusterDomain
  "controllers.dedicated" (toString .Values.controllers.dedicated)
  "sasl.enabled" (toString .Values.sasl.enabled)
  "tls.enabled" (toString .Values.tls.enabled) -}}

{{- /* The drain moves replicas off running brokers, and the Jobs count the brokers in the StatefulSet. */ -}}
{{- $recordedBrokers := get $installed "nodes" | toString | splitList (printf "@%s-broker-" $fullname) | rest | len -}}
{{- if and $brokers (lt (int $brokers.spec.replicas) $recordedBrokers) (lt (int .Values.brokers.replicas) $recordedBrokers) -}}
{{- fail (printf "This upgrade would remove stopped brokers without draining them. First scale the StatefulSet %s-broker back to %d replicas." $fullname $recordedBrokers) -}}
{{- end -}}

{{- if and $isFormed $installed -}}
{{- if ne (get $installed "clusterId") $fixed.clusterId -}}
{{- fail "An upgrade cannot set, change or remove clusterId. Restore the value of the installation." -}}
{{- end -}}
{{- range $name, $value := omit $fixed "clusterId" -}}
{{- if ne (get $installed $name) $value -}}
{{- fail (printf "%s is %s in the running cluster, and a rolling update cannot change it to %s." $name (get $installed $name) $value) -}}
{{- end -}}
{{- end -}}
{{- $removed := sub (get $installed "controllerCount" | int) $controllers -}}
{{- if gt $removed (.Values.controllers.allowRemoval | ternary 1 0) -}}
{{- fail "This upgrade removes controllers. Remove one at a time with controllers.allowRemoval=true, as the manual describes." -}}
{{- end -}}
{{- end -}}

{{- /* These lists are not in the pods' specification, so that scaling restarts no pod. */ -}}
{{- $nodes := list -}}
{{- $voters := list -}}
{{- range $pool := include "klamm.pools" . | splitList " " -}}
{{- $hasControllers := eq (eq $pool "controller") $.Values.controllers.dedicated -}}
{{- range $index := eq $pool "broker" | ternary (int $.Values.brokers.replicas) $controllers | until -}}
{{- $node := printf "%d@%s-%s-%d.%s" (add (include "klamm.firstId" $pool) $index) $fullname $pool $index (include "klamm.domain" $) -}}
{{- $nodes = printf "%s:9404" $node | append $nodes -}}
{{- if and $hasControllers (lt $index $controllers) }}{{ $voters = printf "%s:9093" $node | append $voters }}{{ end -}}
{{- end -}}
{{- end -}}

apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "klamm.metadata" (dict "root" . "suffix" "-cluster") | nindent 2 }}
data:
  {{- toYaml $fixed | nindent 2 }}
  controllerCount: {{ $controllers | quote }}
  formed: {{ $isFormed | quote }}
  {{- if ne (toString .Values.controllers.bootstrap) "false" }}
  controllers: {{ join "," $voters | quote }}
  {{- end }}
  nodes: {{ join "," $nodes | quote }}
  {{- if .Values.controllers.recovery }}
  recovery: "true"
  {{- end }}
