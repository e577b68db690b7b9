{{- /* Validates the properties of each kind of node with the new image, before an upgrade changes any object. */}}
{{- $listeners := printf "CLIENT://node:9092,INTERNAL://node:9094%s" (.Values.external.enabled | ternary ",EXTERNAL://node:9095" "") }}
{{- $roles := .Values.controllers.dedicated | ternary
  (dict "broker" $listeners "controller" "CONTROLLER://node:9093")
  (dict "broker,controller" (printf "%s,CONTROLLER://node:9093" $listeners)) }}
{{- $files := list }}
{{- range $role, $list := $roles }}
{{- $files = printf "%s\nnode.id=0\nprocess.roles=%s\nlisteners=%s" (include "klamm.serverProperties" $) $role $list | append $files }}
{{- end }}
{{- $validate := list "bash" "-ec" "for file; do printf '%s\\n' \"$file\" | klamm container validate; done" "validate" }}
---
{{ include "klamm.job" (dict "root" . "name" "validate" "hook" "pre-upgrade" "weight" -1 "isVersioned" true "command" $validate "arguments" $files) }}
{{- /* The other Jobs need a quorum. */}}
{{- if not .Values.controllers.recovery }}
{{- $config := mergeOverwrite (include "klamm.replicationDefaults" . | fromYaml) .Values.config }}
{{- $before := include "klamm.installedBrokers" . | default .Values.scaling.previousBrokers | int }}
{{- $after := int .Values.brokers.replicas }}
{{- /* The chart's default replaces a stored minimum ISR only when growth changes that default, because an operator may have set it. */}}
{{- $hasGrown := and (lt 0 $before) (lt $before 3) (ge $after 3) }}
{{- $mode := $hasGrown | ternary "raise" "keep" }}
{{- $isSet := hasKey .Values.config "min.insync.replicas" }}
{{- $durability := list $after ($isSet | ternary "set" $mode) (get $config "min.insync.replicas") }}
{{- range $topic, $prefix := dict "__consumer_offsets" "offsets.topic" "__transaction_state" "transaction.state.log" "__share_group_state" "share.coordinator.state.topic" }}
{{- $key := printf "%s.min.isr" $prefix }}
{{- $factor := printf "%s.replication.factor" $prefix | get $config }}
{{- $durability = printf "%s:%v:%s:%v" $topic $factor (hasKey $.Values.config $key | ternary "raise" $mode) (get $config $key) | append $durability }}
{{- end }}
{{- /* A rollback to this revision is no growth. */}}
{{- $hook := and $hasGrown (not $isSet) | ternary "post-upgrade" "post-upgrade,post-rollback" }}
---
{{ include "klamm.job" (dict "root" . "name" "durability" "hook" $hook "weight" 1 "isVersioned" true "script" "durability.sh" "arguments" $durability) }}
{{- $scram := without .Values.sasl.mechanisms "PLAIN" }}
{{- if and .Values.sasl.enabled $scram }}
---
{{ include "klamm.job" (dict "root" . "name" "users" "hook" "post-install,post-upgrade" "script" "scram-users.sh" "arguments" $scram) }}
{{- end }}
{{- if gt $before $after }}
{{- $removed := untilStep $after $before 1 | toStrings }}
{{- /* If the drain fails, Helm abandons the upgrade, so no broker that still has replicas is stopped. */}}
{{- /* Argo CD cannot look up the release, and runs a pre-upgrade hook before the first installation too. */}}
{{- $mayPrecedeInstall := include "klamm.installedBrokers" . | empty }}
---
{{ include "klamm.job" (dict "root" . "name" "drain" "hook" "pre-upgrade" "mayPrecedeInstall" $mayPrecedeInstall "script" "scale.sh" "arguments" (prepend $removed "drain")) }}
---
{{ include "klamm.job" (dict "root" . "name" "unregister" "hook" "post-upgrade" "script" "scale.sh" "arguments" (prepend $removed "unregister")) }}
{{- else if and .Values.scaling.rebalance (lt 0 $before) (lt $before $after) }}
{{- $added := untilStep $before $after 1 | toStrings }}
---
{{ include "klamm.job" (dict "root" . "name" "rebalance" "hook" "post-upgrade" "script" "scale.sh" "arguments" (prepend $added "rebalance")) }}
{{- end }}
{{- end }}
