{{- range $pool := include "klamm.pools" . | splitList " " }}
{{- $values := eq $pool "broker" | ternary $.Values.brokers $.Values.controllers }}
{{- $poolLabels := include "klamm.poolLabels" (dict "root" $ "pool" $pool) }}
{{- $external := $.Values.external }}
{{- $hasExternal := and (eq $pool "broker") $external.enabled }}
{{- $hasControllers := or (eq $pool "controller") (not $.Values.controllers.dedicated) }}
{{- $withRoles := set (omit $) "isBrokerOnly" (not $hasControllers) }}
{{- $_ := set $withRoles "isControllerOnly" (eq $pool "controller") }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "klamm.metadata" (dict "root" $ "suffix" (printf "-%s" $pool)) | nindent 2 }}
spec:
  replicas: {{ int $values.replicas }}
  serviceName: {{ include "klamm.fullname" $ }}-nodes
  # No pod can become ready before a majority of the controllers runs.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- $poolLabels | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (fromYaml $poolLabels) $values.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- /* Argo CD would prune all pods while their StatefulSet is replaced to expand the volumes. */}}
        {{- $key := "argocd.argoproj.io/sync-options" }}
        {{- $annotations := $values.podAnnotations | default dict }}
        {{- $noPruning := list "Prune=false" (get $annotations $key) | compact | join "," | dict $key }}
        {{- merge (dict "checksum/files" (include "klamm.files" $ | sha256sum)) $noPruning $annotations | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ include "klamm.fullname" $ }}
      {{- include "klamm.podFields" $ | nindent 6 }}
      automountServiceAccountToken: {{ or $.Values.rack.enabled (hasKey $.Values.config "config.providers") }}
      terminationGracePeriodSeconds: {{ add $.Values.rollingUpdate.safeToStopSeconds $.Values.rollingUpdate.shutdownSeconds }}
      {{- with $values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with $values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $selector := dict "matchLabels" (fromYaml $poolLabels) }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
      affinity:
        {{- if $values.affinity }}
        {{- toYaml $values.affinity | nindent 8 }}
        {{- else if eq $values.antiAffinity "hard" }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            {{- list $term | toYaml | nindent 12 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- list (dict "weight" 100 "podAffinityTerm" $term) | toYaml | nindent 12 }}
        {{- end }}
      topologySpreadConstraints:
        {{- if $values.topologySpreadConstraints }}
        {{- toYaml $values.topologySpreadConstraints | nindent 8 }}
        {{- else }}
        - maxSkew: 1
          topologyKey: {{ $.Values.rack.nodeLabel | quote }}
          whenUnsatisfiable: {{ $.Values.rack.enabled | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            {{- toYaml $selector | nindent 12 }}
        {{- end }}
      containers:
        - name: klamm
          {{- include "klamm.containerFields" $ | nindent 10 }}
          command: [bash, /mnt/klamm/chart/start.sh]
          env:
            {{- include "klamm.commonEnv" $ | nindent 12 }}
            {{- range $name, $field := dict "POD_NAME" "metadata.name" "NODE_NAME" "spec.nodeName" "POD_IP" "status.podIP" "HOST_IP" "status.hostIP" }}
            - name: CHART_{{ $name }}
              valueFrom:
                fieldRef:
                  fieldPath: {{ $field }}
            {{- end }}
            {{- $settings := dict
              "POOL" $pool
              "DOMAIN" (include "klamm.domain" $)
              "SERVICE" (printf "%s.%s.svc.%s" (include "klamm.fullname" $) $.Release.Namespace $.Values.clusterDomain)
              "DNS_CACHE_SECONDS" (include "klamm.dnsCacheSeconds" $)
              "FIRST_ID" (include "klamm.firstId" $pool)
              "SAFE_TO_STOP_SECONDS" (int $.Values.rollingUpdate.safeToStopSeconds) }}
            {{- if eq $pool "broker" }}
            {{- $_ := set $settings "COMBINED_COUNT" ($hasControllers | ternary (include "klamm.controllerCount" $) 0) }}
            {{- end }}
            {{- if not $.Values.clusterId }}
            {{- $_ := set $settings "CLUSTER_ID_PREFIX" (include "klamm.clusterId" $ | trunc 8) }}
            {{- end }}
            {{- if $.Values.rack.enabled }}{{ $_ := set $settings "RACK_LABEL" $.Values.rack.nodeLabel }}{{ end }}
            {{- if $.Values.authorization.enabled }}
            {{- $_ := set $settings "SUPER_USERS" (join ";" $.Values.authorization.superUsers | include "klamm.propertyValue") }}
            {{- end }}
            {{- if $hasExternal }}
            {{- $_ := set $settings "EXTERNAL_HOST" $external.host }}
            {{- if eq $external.type "NodePort" }}{{ $_ := set $settings "FIRST_NODE_PORT" (int $external.firstNodePort) }}{{ end }}
            {{- end }}
            {{- range $name, $value := $settings }}
            - name: CHART_{{ $name }}
              value: {{ $value | quote }}
            {{- end }}
            - name: CHART_PROPERTIES
              value: {{ include "klamm.serverProperties" $withRoles | include "klamm.literalValue" }}
            - name: CHART_ADMIN_PROPERTIES
              value: {{ include "klamm.adminProperties" $ | include "klamm.literalValue" }}
            {{- with $.Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- if eq $pool "broker" }}
            - {name: tcp-client, containerPort: 9092}
            - {name: tcp-internal, containerPort: 9094}
            {{- with include "klamm.registryScheme" $ }}
            - {name: {{ . }}-registry, containerPort: 8081}
            {{- end }}
            {{- end }}
            {{- if $hasControllers }}
            - {name: tcp-controller, containerPort: 9093}
            {{- end }}
            {{- if $hasExternal }}
            - {name: tcp-external, containerPort: 9095}
            {{- end }}
            - {name: http-metrics, containerPort: 9404}
          # A node is live during log recovery and while it waits to found the quorum, so this limit covers only the start script.
          startupProbe:
            httpGet: {path: /health/live, port: http-metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /health/live, port: http-metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec:
              command: [bash, /mnt/klamm/chart/ready.sh]
            periodSeconds: 5
            timeoutSeconds: 120
            failureThreshold: 2
          lifecycle:
            preStop:
              exec:
                command: [bash, /mnt/klamm/chart/pre-stop.sh]
          resources:
            {{- toYaml $values.resources | nindent 12 }}
          volumeMounts:
            {{- include "klamm.commonMounts" $ | nindent 12 }}
            - name: state
              mountPath: /mnt/klamm/state
              readOnly: true
            - name: data
              mountPath: /var/lib/kafka/data
            {{- with $.Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- include "klamm.commonVolumes" $ | nindent 8 }}
        - name: state
          configMap:
            name: {{ include "klamm.fullname" $ }}-cluster
        {{- if not $values.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- with $.Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ $values.persistence.size | quote }}
  {{- end }}
{{- if $.Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "klamm.metadata" (dict "root" $ "suffix" (printf "-%s" $pool)) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- $poolLabels | nindent 6 }}
{{- end }}
{{- end }}
