{{- $name := include "annulet.name" . }}
{{- $datanode := merge (dict "component" "datanode") . }}
{{- $namenode := merge (dict "component" "namenode") . }}
{{- $namenodeSelector := include "annulet.selectorLabels" $namenode | fromYaml }}
{{- if eq (include "annulet.store" .) "volume" }}
{{- /* A second NameNode from a mistaken `kubectl scale` would lead too, so no DataNode may find it. */}}
{{- $_ := set $namenodeSelector "statefulset.kubernetes.io/pod-name" (print $name "-namenode-0") }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "annulet.labels" $datanode | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "annulet.selectorLabels" $datanode | nindent 4 }}
  ports:
    - {name: client, port: 7001}
    - {name: cluster, port: 7101}
{{- if .Values.sentinel.enabled }}
{{- /* The client Service may be public, and the addresses that this port names work only inside Kubernetes. */}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-sentinel
  labels: {{- include "annulet.labels" $datanode | nindent 4 }}
spec:
  selector: {{- include "annulet.selectorLabels" $datanode | nindent 4 }}
  ports:
    - {name: sentinel, port: 26379}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-datanode-headless
  labels: {{- include "annulet.labels" $datanode | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "annulet.selectorLabels" $datanode | nindent 4 }}
  ports:
    - {name: metrics, port: 7501}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-namenode
  labels: {{- include "annulet.labels" $namenode | nindent 4 }}
spec:
  selector: {{- toYaml $namenodeSelector | nindent 4 }}
  ports:
    - {name: control, port: 7000}
    {{- if .Values.dashboard.enabled }}
    - {name: dashboard, port: 7100}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-namenode-headless
  labels: {{- include "annulet.labels" $namenode | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- toYaml $namenodeSelector | nindent 4 }}
  ports:
    - {name: metrics, port: 7500}
