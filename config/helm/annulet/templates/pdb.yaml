{{- if .Values.podDisruptionBudget.enabled }}
{{- range list "datanode" "namenode" }}
{{- $context := merge (dict "component" .) $ }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "annulet.name" $ }}-{{ . }}
  labels: {{- include "annulet.labels" $context | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "annulet.selectorLabels" $context | nindent 6 }}
{{- end }}
{{- end }}
