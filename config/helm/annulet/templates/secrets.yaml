{{- /* Generated Secrets are read back at each upgrade, and outlive `helm uninstall` as the volumes do. */}}
{{- $name := include "annulet.name" . }}
{{- if not .Values.auth.existingSecret }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace $name }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "annulet.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- range list "password" "cluster-secret" "dashboard-password" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 40 | b64enc) $installed }}
  {{- end }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ include "annulet.tlsSecret" . }}
  labels: {{- include "annulet.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- with lookup "v1" "Secret" .Release.Namespace (include "annulet.tlsSecret" .) }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- $hosts := list "localhost" (include "annulet.serverName" .) (printf "*.%s-datanode-headless.%s.svc" $name .Release.Namespace) }}
  {{- range list $name (print $name "-namenode") (print $name "-sentinel") }}
  {{- $qualified := print . "." $.Release.Namespace }}
  {{- $hosts = concat $hosts (list . $qualified (print $qualified ".svc") (print $qualified ".svc." $.Values.clusterDomain)) }}
  {{- end }}
  {{- $ca := genCAWithKey (print $name "-ca") 3650 (genPrivateKey "ecdsa") }}
  {{- $certificate := genSignedCertWithKey $name (list "127.0.0.1") (uniq $hosts) 3650 $ca (genPrivateKey "ecdsa") }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
  {{- end }}
{{- end }}
