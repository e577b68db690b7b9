{{/* Templates that take a "pool" describe one StatefulSet: "broker" or "controller". Their "root" is the chart's context. */}}

{{/* The limit leaves space for "-controller" and for the revision hash that Kubernetes appends in a label. */}}
{{- define "klamm.fullname" -}}
{{- $name := contains "klamm" .Release.Name | ternary .Release.Name (printf "%s-klamm" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{- define "klamm.selectorLabels" -}}
app.kubernetes.io/name: klamm
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "klamm.poolLabels" -}}
{{ include "klamm.selectorLabels" .root }}
app.kubernetes.io/component: {{ .pool }}
{{- end -}}

{{- define "klamm.labels" -}}
{{ include "klamm.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* The metadata of a namespaced object, whose name is the full name followed by "suffix". */}}
{{- define "klamm.metadata" -}}
name: {{ include "klamm.fullname" .root }}{{ .suffix }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- include "klamm.labels" .root | nindent 2 }}
{{- end -}}

{{/* The names of the pools, separated by spaces. */}}
{{- define "klamm.pools" -}}
broker{{ if .Values.controllers.dedicated }} controller{{ end }}
{{- end -}}

{{- define "klamm.domain" -}}
{{ include "klamm.fullname" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "klamm.controllerCount" -}}
{{- $controllers := .Values.controllers -}}
{{ $controllers.dedicated | ternary (int $controllers.replicas) (min $controllers.replicas .Values.brokers.replicas) }}
{{- end -}}

{{/* A single node does not wait, because no other can serve instead. After `helm upgrade --reuse-values`, the value may be missing. */}}
{{- define "klamm.dnsCacheSeconds" -}}
{{- $isSingle := and (eq (int .Values.brokers.replicas) 1) (not .Values.controllers.dedicated) -}}
{{ $isSingle | ternary 0 (hasKey .Values "dnsCacheSeconds" | ternary .Values.dnsCacheSeconds 30) | int }}
{{- end -}}

{{/* The node ID of a pool's first pod. */}}
{{- define "klamm.firstId" -}}
{{ eq . "controller" | ternary 1000 0 }}
{{- end -}}

{{/* The addresses of a pool's first pods. There are at most three, so that scaling beyond them restarts no pod. */}}
{{- define "klamm.addresses" -}}
{{- $addresses := list -}}
{{- range until (min 3 .count | int) -}}
{{- $host := printf "%s-%s-%d.%s" (include "klamm.fullname" $.root) $.pool . (include "klamm.domain" $.root) -}}
{{- $addresses = printf "%s:%d" $host $.port | append $addresses -}}
{{- end -}}
{{ join "," $addresses }}
{{- end -}}

{{- define "klamm.controllerAddresses" -}}
{{- $pool := .Values.controllers.dedicated | ternary "controller" "broker" -}}
{{ include "klamm.addresses" (dict "root" . "pool" $pool "count" (include "klamm.controllerCount" .) "port" 9093) }}
{{- end -}}

{{/* A Kafka UUID derived from a text. The last of its 22 Base64 characters holds only two bits. */}}
{{- define "klamm.uuid" -}}
{{ sha256sum . | trunc 21 }}A
{{- end -}}

{{/*
The value of clusterId, or else a seed: the nodes use only its first eight characters, and generate the rest for a new cluster.
Charts up to 0.5.0 use the whole seed as the ID, so their clusters have that prefix too.
*/}}
{{- define "klamm.clusterId" -}}
{{ .Values.clusterId | default (include "klamm.uuid" (printf "%s/%s" .Release.Namespace .Release.Name)) }}
{{- end -}}

{{- define "klamm.securityProtocol" -}}
{{ if .Values.sasl.enabled }}SASL_{{ end }}{{ .Values.tls.enabled | ternary "SSL" "PLAINTEXT" }}
{{- end -}}

{{/* The number of brokers in the installed release. It is empty if there is none, and under `helm template`. */}}
{{- define "klamm.installedBrokers" -}}
{{- $name := printf "%s-broker" (include "klamm.fullname" .) -}}
{{ lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" (include "klamm.orphanedBrokers" .) }}
{{- end -}}

{{/* The number of brokers whose StatefulSet was deleted to expand their volumes. It is empty while the StatefulSet exists. */}}
{{- define "klamm.orphanedBrokers" -}}
{{- $name := printf "%s-broker" (include "klamm.fullname" .) -}}
{{- $count := 0 -}}
{{- if and .Release.IsUpgrade (not (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) -}}
{{- range lookup "v1" "Pod" .Release.Namespace "" | dig "items" list -}}
{{- if regexMatch (printf "^%s-[0-9]+$" $name) .metadata.name -}}
{{- $count = splitList "-" .metadata.name | last | atoi | add1 | max $count -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ $count | default "" }}
{{- end -}}

{{/* The fields that the pods of nodes and of Jobs have in common. */}}
{{- define "klamm.podFields" -}}
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- end -}}

{{- define "klamm.containerFields" -}}
{{- $image := .Values.image -}}
{{- $version := $image.digest | empty | ternary (printf ":%s" ($image.tag | default .Chart.AppVersion)) (printf "@%s" $image.digest) -}}
image: {{ printf "%s%s" $image.repository $version | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
securityContext:
  {{- toYaml .Values.containerSecurityContext | nindent 2 }}
{{- end -}}

{{/* The variables of files/common.sh. */}}
{{- define "klamm.commonEnv" -}}
- name: CHART_BROKERS
  value: {{ include "klamm.addresses" (dict "root" . "pool" "broker" "count" .Values.brokers.replicas "port" 9094) | quote }}
{{- if .Values.sasl.enabled }}
- name: CHART_NODE_USER
  value: {{ .Values.sasl.nodeUser | quote }}
{{- end }}
{{- end -}}

{{/* The Secrets to mount, as a YAML map from the directory under /mnt/klamm to the name of the Secret. */}}
{{- define "klamm.secrets" -}}
{{- $secrets := dict -}}
{{- if .Values.tls.enabled }}{{ $_ := set $secrets "tls" .Values.tls.secretName }}{{ end -}}
{{- if and .Values.external.enabled .Values.external.tlsSecretName -}}
{{- $_ := set $secrets "external-tls" .Values.external.tlsSecretName -}}
{{- end -}}
{{- if .Values.sasl.enabled -}}
{{- $_ := set $secrets "users" .Values.sasl.usersSecretName -}}
{{- $_ := set $secrets "node-users" .Values.sasl.nodeUsersSecretName -}}
{{- end -}}
{{ toYaml $secrets }}
{{- end -}}

{{/* With "isOptional" in the context, a pod starts even if the ConfigMap and the Secrets do not exist. */}}
{{- define "klamm.commonVolumes" -}}
- name: chart
  configMap:
    name: {{ include "klamm.fullname" . }}
    defaultMode: 0555
    {{- if $.isOptional }}
    optional: true
    {{- end }}
- name: tmp
  emptyDir:
    medium: Memory
    sizeLimit: 64Mi
{{- range $directory, $secret := include "klamm.secrets" . | fromYaml }}
- name: {{ $directory }}
  secret:
    secretName: {{ $secret | quote }}
    defaultMode: 0440
    {{- if $.isOptional }}
    optional: true
    {{- end }}
{{- end }}
{{- end -}}

{{- define "klamm.commonMounts" -}}
- name: chart
  mountPath: /mnt/klamm/chart
  readOnly: true
- name: tmp
  mountPath: /tmp
{{- range $directory, $_ := include "klamm.secrets" . | fromYaml }}
- name: {{ $directory }}
  mountPath: /mnt/klamm/{{ $directory }}
  readOnly: true
{{- end }}
{{- end -}}

{{/*
A Job for the Helm hook "hook", in the order of "weight". It runs one of the chart's scripts with "arguments", or a "command" that
needs no other object of the release. A Job cannot be updated, so "isVersioned" gives it a new name whenever the values change,
for tools that apply hooks as ordinary objects. With "mayPrecedeInstall", the script runs only if the release is installed.
A command that calls the API server names its ServiceAccount in "account".
*/}}
{{- define "klamm.job" -}}
{{- $version := list .root.Values .root.Chart.Version | toJson | sha256sum | trunc 8 | printf "-%s" -}}
{{- $jobs := .root.Values.jobs -}}
{{- $metadata := include "klamm.metadata" (dict "root" .root "suffix" (printf "-%s%s" .name (empty .isVersioned | ternary "" $version))) | fromYaml -}}
{{- $_ := set $metadata "labels" (merge $metadata.labels ($jobs.labels | default dict)) -}}
{{- $hook := dict "helm.sh/hook" .hook "helm.sh/hook-weight" (.weight | default 0 | toString) "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- $_ := set $metadata "annotations" (merge $hook ($jobs.annotations | default dict)) -}}
{{- /* After `helm upgrade --reuse-values`, the defaults of values.yaml may be missing. */ -}}
{{- $resources := dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "cpu" "500m" "memory" "512Mi") -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  backoffLimit: {{ empty .command | ternary 2 0 }}
  {{- if .isVersioned }}
  ttlSecondsAfterFinished: 86400
  {{- end }}
  activeDeadlineSeconds: {{ int .root.Values.jobs.timeoutSeconds }}
  template:
    metadata:
      labels:
        {{- $podLabels := include "klamm.poolLabels" (dict "root" .root "pool" "job") | fromYaml }}
        {{- merge $podLabels ($jobs.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with $jobs.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "klamm.podFields" .root | nindent 6 }}
      automountServiceAccountToken: {{ hasKey . "account" }}
      {{- with .account }}
      serviceAccountName: {{ . }}
      {{- end }}
      restartPolicy: Never
      {{- with $jobs.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .root.Values.brokers.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: {{ .name }}
          {{- include "klamm.containerFields" .root | nindent 10 }}
          args: {{ .arguments | toStrings | toJson | replace "$" "$$" }}
          resources:
            {{- $jobs.resources | default $resources | toYaml | nindent 12 }}
      {{- if .command }}
          command: {{ toJson .command | replace "$" "$$" }}
      {{- else }}
          {{- if .mayPrecedeInstall }}
          command: [bash, -ec, {{ include "klamm.runIfInstalled" .root | toJson }}, /mnt/klamm/chart/{{ .script }}]
          {{- else }}
          command: [bash, /mnt/klamm/chart/{{ .script }}]
          {{- end }}
          env:
            {{- include "klamm.commonEnv" .root | nindent 12 }}
          volumeMounts:
            {{- include "klamm.commonMounts" .root | nindent 12 }}
      {{- if not .mayPrecedeInstall }}
      serviceAccountName: {{ include "klamm.fullname" .root }}
      {{- end }}
      volumes:
        {{- include "klamm.commonVolumes" (set (omit .root) "isOptional" .mayPrecedeInstall) | nindent 8 }}
      {{- end }}
{{- end -}}

{{/* Runs the script $0, unless the release has neither its ConfigMap nor a pod. An unreachable cluster is not a new one. */}}
{{- define "klamm.runIfInstalled" -}}
[ ! -e "$0" ] || exec bash "$0" "$@"
if getent hosts {{ include "klamm.domain" . }}; then
  echo "The cluster has pods, but its ConfigMap is missing. Apply the previous values first." >&2
  exit 1
fi
echo "The release is not installed yet, so this step is skipped."
{{- end -}}

{{/* The number of bytes in a Kubernetes quantity. The API server rewrites a quantity such as 1.5Gi as 1536Mi. */}}
{{- define "klamm.bytes" -}}
{{- $number := regexFind "^[0-9.]+" . -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{ trimPrefix $number . | get $units | mulf $number | ceil | int64 }}
{{- end -}}
