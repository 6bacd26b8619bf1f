{{- /* Refuses values that would split the cluster. */}}
{{- $name := include "annulet.name" . }}
{{- $namenode := .Values.namenode }}
{{- $hasStandbys := gt (int $namenode.count) 1 }}
{{- if and (not $namenode.etcd.endpoints) (or $hasStandbys (not $namenode.persistence.enabled)) }}
{{- fail "several NameNodes, or one without a volume, need namenode.etcd.endpoints" }}
{{- end }}

{{- /* The running pods count, and not their StatefulSets: the previous upgrade may not have finished. */}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- if regexMatch (printf "^%s-(data|name)node-[0-9]+$" $name) .metadata.name }}
{{- $tlsModes := list (include "annulet.tlsMode" $) (dig "metadata" "annotations" "annulet/tls" "" .) }}
{{- if and (eq .status.phase "Running") (has "disabled" $tlsModes) (has "required" $tlsModes) }}
{{- fail (printf "%s could not reach the new pods; first finish an upgrade with tls.enabled=true and tls.allowPlaintext=true" .metadata.name) }}
{{- end }}
{{- if and $hasStandbys (eq .metadata.name (print $name "-namenode-0")) (not (contains `"ANNULET_NAMENODE__ETCD"` (toJson .spec))) }}
{{- fail "the NameNode has to move its store to etcd before stand-bys start; first finish an upgrade with namenode.count=1" }}
{{- end }}
{{- end }}
{{- end }}
