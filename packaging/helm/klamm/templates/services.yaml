{{- /*
The headless and per-broker Services publish pods that are not ready. A node must be reachable to catch up, and it already
leads partitions and serves clients while it is still catching up with others. The bootstrap Services select only ready pods.
*/ -}}
{{- $brokerLabels := include "klamm.poolLabels" (dict "root" . "pool" "broker") -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "klamm.metadata" (dict "root" . "suffix" "-nodes") | nindent 2 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "klamm.selectorLabels" . | nindent 4 }}
  ports:
    - {name: tcp-client, port: 9092, targetPort: tcp-client}
    - {name: tcp-controller, port: 9093, targetPort: tcp-controller}
    - {name: tcp-internal, port: 9094, targetPort: tcp-internal}
    - {name: http-metrics, port: 9404, targetPort: http-metrics}
---
# The preStop hook detects an uninstall by the deletion of this Service.
apiVersion: v1
kind: Service
metadata:
  {{- include "klamm.metadata" (dict "root" . "suffix" "") | nindent 2 }}
spec:
  selector:
    {{- $brokerLabels | nindent 4 }}
  ports:
    - {name: tcp-client, port: 9092, targetPort: tcp-client}
    {{- with include "klamm.registryScheme" . }}
    - {name: {{ . }}-registry, port: 8081, targetPort: {{ . }}-registry}
    {{- end }}
{{- $external := .Values.external }}
{{- if $external.enabled }}
{{- /* The index -1 stands for the bootstrap Service. */}}
{{- range $index := untilStep -1 (int .Values.brokers.replicas) 1 }}
{{- $id := lt $index 0 | ternary "bootstrap" (toString $index) }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "klamm.metadata" (dict "root" $ "suffix" (printf "-external-%s" $id)) | nindent 2 }}
  {{- with $external.annotations }}
  annotations:
    {{- range $name, $value := . }}
    {{ $name | quote }}: {{ replace "{id}" $id $value | quote }}
    {{- end }}
  {{- end }}
spec:
  type: {{ $external.type }}
  publishNotReadyAddresses: {{ ge $index 0 }}
  {{- if and (eq $external.type "LoadBalancer") $external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson $external.loadBalancerSourceRanges }}
  {{- end }}
  selector:
    {{- $brokerLabels | nindent 4 }}
    {{- if ge $index 0 }}
    statefulset.kubernetes.io/pod-name: {{ include "klamm.fullname" $ }}-broker-{{ $id }}
    {{- end }}
  ports:
    - name: tcp-external
      port: 9095
      targetPort: tcp-external
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort $index }}
      {{- end }}
{{- end }}
{{- end }}
