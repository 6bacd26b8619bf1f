{{- /* Refuses values that would split the cluster. */}}
{{- $name := include "annulet.name" . }}
{{- $namenode := .Values.namenode }}
{{- $hasStandbys := gt (int $namenode.count) 1 }}
{{- $store := include "annulet.store" . }}
{{- if and $hasStandbys (eq $store "volume") }}
{{- fail "a store on a volume has one NameNode; set namenode.count=1, or namenode.persistence.enabled=false for the store in the Kubernetes API" }}
{{- end }}

{{- /* Kubernetes would refuse this change too, but only after Helm has changed other objects. */}}
{{- $howToMove := "to change the store, follow \"Change the store\" in docs/guides/kubernetes.md" }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-namenode") }}
  {{- $hasVolume := not (empty .spec.volumeClaimTemplates) }}
  {{- if ne $hasVolume $namenode.persistence.enabled }}
    {{- fail (printf "the NameNodes were installed with namenode.persistence.enabled=%t; keep that value and namenode.count=%d; %s" $hasVolume (int .spec.replicas) $howToMove) }}
  {{- end }}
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
    {{- $usesApi := contains `"ANNULET_NAMENODE__KUBERNETES_STORE"` (toJson .spec) }}
    {{- if and $usesEtcd (ne $store "etcd") }}
      {{- fail (print "the NameNode has its store in etcd; keep namenode.etcd.endpoints, for instance with --reset-then-reuse-values; " $howToMove) }}
    {{- else if and $usesApi (ne $store "kubernetes") }}
      {{- fail (print "the NameNode has its store in the Kubernetes API; keep namenode.etcd.endpoints empty; " $howToMove) }}
    {{- else if and (hasSuffix "-namenode-0" .metadata.name) (not $usesEtcd) (not $usesApi) (eq $store "kubernetes") }}
      {{- fail (print "the NameNode still runs with its store on a volume; " $howToMove) }}
    {{- else if and $hasStandbys (hasSuffix "-namenode-0" .metadata.name) (not $usesEtcd) (not $usesApi) }}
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
