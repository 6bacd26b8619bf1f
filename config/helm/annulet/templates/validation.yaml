{{- /* Refuses values that would split the cluster. */}}
{{- $name := include "annulet.name" . }}
{{- $namenode := .Values.namenode }}
{{- $hasStandbys := gt (int $namenode.count) 1 }}
{{- if and (not $namenode.etcd.endpoints) (or $hasStandbys (not $namenode.persistence.enabled)) }}
{{- fail "several NameNodes, or one without a volume, need namenode.etcd.endpoints" }}
{{- end }}

{{- /* The running pods count, and not their StatefulSets: the previous upgrade may not have finished. */}}
{{- $secrets := dict "auth" (include "annulet.authSecret" .) "tls" (and .Values.tls.enabled (include "annulet.tlsSecret" .)) }}
{{- $trustKeys := dict "auth" "cluster-secret" "tls" "ca.crt" }}
{{- range $pod := (lookup "v1" "Pod" .Release.Namespace "").items }}
  {{- if and (regexMatch (printf "^%s-(data|name)node-[0-9]+$" $name) .metadata.name) (eq .status.phase "Running") }}
    {{- $tlsModes := list (include "annulet.tlsMode" $) (dig "metadata" "annotations" "annulet/tls" "" .) }}
    {{- if and (has "disabled" $tlsModes) (has "required" $tlsModes) }}
      {{- fail (printf "%s could not reach the new pods; first finish an upgrade with tls.enabled=true and tls.allowPlaintext=true" .metadata.name) }}
    {{- end }}

    {{- $usesEtcd := contains `"ANNULET_NAMENODE__ETCD"` (toJson .spec) }}
    {{- if and $usesEtcd (not $namenode.etcd.endpoints) }}
      {{- fail "the NameNode has its store in etcd; keep namenode.etcd.endpoints, for instance with --reset-then-reuse-values" }}
    {{- else if and $hasStandbys (hasSuffix "-namenode-0" .metadata.name) (not $usesEtcd) }}
      {{- fail "the NameNode has to move its store to etcd before stand-bys start; first finish an upgrade with namenode.count=1" }}
    {{- end }}

    {{- range .spec.volumes }}
      {{- $new := get $secrets .name }}
      {{- if and $new (ne $new .secret.secretName) }}
        {{- $key := get $trustKeys .name }}
        {{- $inUse := lookup "v1" "Secret" $.Release.Namespace .secret.secretName | dig "data" $key "" }}
        {{- if ne $inUse (lookup "v1" "Secret" $.Release.Namespace $new | dig "data" $key "") }}
          {{- fail (printf "%s would refuse the new pods; keep the Secret %s, or give %s the same %s" $pod.metadata.name .secret.secretName $new $key) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
