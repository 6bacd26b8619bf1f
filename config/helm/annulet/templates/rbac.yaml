{{- /* A DataNode that is stopped reads the size of its StatefulSet, to tell a scale-down from a restart. */}}
{{- $statefulSet := print (include "annulet.name" .) "-datanode" }}
{{- $rules := dict "datanode" (list (dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" (list $statefulSet) "verbs" (list "get"))) }}

{{- /* NameNodes use the objects of their store, and no others. They create them by server-side apply, so `resourceNames` also limits `create`. */}}
{{- if eq (include "annulet.store" .) "kubernetes" }}
{{- $store := include "annulet.storeName" . }}
{{- $secrets := list $store (print $store "-fingerprint") }}
{{- range until 32 }}
{{- $secrets = concat $secrets (list (printf "%s-a%d" $store .) (printf "%s-b%d" $store .)) }}
{{- end }}
{{- $verbs := list "get" "create" "patch" }}
{{- $_ := set $rules "namenode" (list
    (dict "apiGroups" (list "coordination.k8s.io") "resources" (list "leases") "resourceNames" (list $store) "verbs" $verbs)
    (dict "apiGroups" (list "") "resources" (list "secrets") "resourceNames" $secrets "verbs" $verbs)) }}
{{- end }}

{{- range $component, $componentRules := $rules }}
{{- $name := print (include "annulet.name" $) "-" $component }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "annulet.labels" $ | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "annulet.labels" $ | nindent 4 }}
rules: {{- toYaml $componentRules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "annulet.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ $.Release.Namespace | quote }}}
{{- end }}
