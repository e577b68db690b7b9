{{- /* Rejects combinations of values that the schema cannot describe with a useful message. */ -}}
{{- $values := .Values -}}
{{- if regexMatch "[:@][^/]*$" $values.image.repository -}}
{{- fail "image.repository must not include a tag or a digest. Set image.tag or image.digest." -}}
{{- end -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" (include "klamm.fullname" .)) -}}
{{- fail "The name of a Service must start with a letter and cannot contain a dot. Choose another release name, or set fullnameOverride." -}}
{{- end -}}
{{- /* Helm reads the numbers of a values file as floating-point numbers, which are exact only below 2^53. */ -}}
{{- range $key, $value := $values.config -}}
{{- if and (kindIs "float64" $value) (ge (float64 $value) 9007199254740992.0) -}}
{{- fail (printf "Helm would round the value of %s in config. Enclose it in quotation marks." $key) -}}
{{- end -}}
{{- end -}}
{{- if and $values.tls.enabled (not $values.tls.secretName) -}}
{{- fail "tls.enabled needs tls.secretName, a Secret with tls.crt, tls.key and ca.crt." -}}
{{- end -}}
{{- if and $values.sasl.enabled (not (and $values.sasl.usersSecretName $values.sasl.nodeUsersSecretName)) -}}
{{- fail "sasl.enabled needs sasl.usersSecretName and sasl.nodeUsersSecretName." -}}
{{- end -}}
{{- if and $values.authorization.enabled (not $values.sasl.enabled) -}}
{{- fail "authorization.enabled needs sasl.enabled, because all clients would be User:ANONYMOUS." -}}
{{- end -}}
{{- if and $values.controllers.dedicated $values.brokers.persistence.enabled (not $values.controllers.persistence.enabled) -}}
{{- fail "brokers.persistence.enabled needs controllers.persistence.enabled, because the brokers' data is lost with the metadata." -}}
{{- end -}}
{{- if and $values.serviceMonitor.enabled $values.networkPolicy.enabled (not $values.networkPolicy.metrics) -}}
{{- fail "serviceMonitor.enabled needs networkPolicy.metrics, the NetworkPolicy peers that select the pods of Prometheus." -}}
{{- end -}}
{{- with $values.external -}}
{{- if and .enabled (not $values.sasl.enabled) (not .allowAnonymous) -}}
{{- fail "external.enabled exposes the cluster without authentication. Set sasl.enabled, or external.allowAnonymous." -}}
{{- end -}}
{{- if and .enabled (eq .type "LoadBalancer") (not (contains "{id}" .host)) -}}
{{- fail "external.type=LoadBalancer needs external.host with {id}, such as broker-{id}.example.com." -}}
{{- end -}}
{{- if and .tlsSecretName (not $values.tls.enabled) -}}
{{- fail "external.tlsSecretName needs tls.enabled." -}}
{{- end -}}
{{- end -}}
{{- range list "advertised.listeners" "broker.id" "controller.listener.names" "controller.quorum.auto.join.enable"
  "controller.quorum.bootstrap.servers" "controller.quorum.voters" "inter.broker.listener.name" "klamm.metrics.listeners"
  "listener.security.protocol.map" "listeners" "log.dir" "log.dirs" "metadata.log.dir" "node.id" "process.roles"
  "security.inter.broker.protocol" "super.users" -}}
{{- if hasKey $values.config . -}}
{{- fail (printf "config must not contain %s, which the chart sets from its other values." .) -}}
{{- end -}}
{{- end -}}
{{- if hasKey $values.config "klamm.schema.registry.listeners" -}}
{{- fail "config must not contain klamm.schema.registry.listeners. Set schemaRegistry.enabled, which also opens the port." -}}
{{- end -}}
{{- if and $values.rack.enabled (hasKey $values.config "broker.rack") -}}
{{- fail "config must not contain broker.rack if rack.enabled is set." -}}
{{- end -}}
