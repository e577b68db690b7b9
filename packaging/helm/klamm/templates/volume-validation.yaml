{{- /* Rejects a change to a StatefulSet's volume template, which Kubernetes would reject only after other objects have changed. */ -}}
{{- range $pool := include "klamm.pools" . | splitList " " -}}
{{- $name := printf "%s-%s" (include "klamm.fullname" $) $pool -}}
{{- $key := printf "%ss.persistence" $pool -}}
{{- $wanted := (printf "%ss" $pool | get $.Values).persistence -}}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $name -}}
{{- $claim := .spec.volumeClaimTemplates | default list | first -}}
{{- if eq (empty $claim) $wanted.enabled -}}
{{- fail (printf "%s.enabled is %t in the running cluster, and an upgrade cannot change it." $key (not $wanted.enabled)) -}}
{{- end -}}
{{- with $claim -}}
{{- $class := .spec.storageClassName | default "" -}}
{{- if ne $class ($wanted.storageClass | default "") -}}
{{- fail (printf "%s.storageClass is %q in the running cluster, and an upgrade cannot change it." $key $class) -}}
{{- end -}}
{{- $size := .spec.resources.requests.storage -}}
{{- $growth := sub (include "klamm.bytes" $wanted.size) (include "klamm.bytes" $size) -}}
{{- if lt $growth 0 -}}
{{- fail (printf "%s.size is %s in the running cluster, and a volume cannot shrink." $key $size) -}}
{{- else if gt $growth 0 -}}
{{- $kubectl := printf "kubectl -n %s" $.Release.Namespace -}}
{{- $selector := printf "app.kubernetes.io/name=klamm,app.kubernetes.io/instance=%s,app.kubernetes.io/component=%s" $.Release.Name $pool -}}
{{- $patch := printf `{"spec":{"resources":{"requests":{"storage":%q}}}}` $wanted.size -}}
{{- list
  (printf "%s.size is %s in the running cluster. To expand the volumes, run these commands, and then upgrade with no other change:" $key $size)
  (printf "  %s get pvc -o name -l %s | xargs %s patch -p '%s'" $kubectl $selector $kubectl $patch)
  (printf "  %s delete statefulset %s --cascade=orphan" $kubectl $name)
  | join "\n" | fail -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
