{{- $values := .Values.namenode }}
{{- $settings := dict "listen" "0.0.0.0:7000" "announce" "$(POD_IP):7000" "metrics_listen" "0.0.0.0:7500" "data_dir" "/var/lib/annulet/data"
    "host" "$(HOST)" "zone" "$(ZONE)" "replicas" .Values.replication.replicas "replication" .Values.replication.mode
    "sharded_databases" .Values.shardedDatabases }}
{{- $usesApi := eq (include "annulet.store" .) "kubernetes" }}
{{- if $usesApi }}
{{- $_ := set $settings "kubernetes_store" (include "annulet.storeName" .) }}
{{- end }}
{{- with $values.etcd.endpoints }}
{{- $_ := set $settings "etcd" (join "," .) }}
{{- $_ := set $settings "etcd_prefix" (printf "/annulet/%s/%s" $.Release.Namespace $.Release.Name) }}
{{- end }}
{{- if .Values.dashboard.enabled }}
{{- $_ := set $settings "dashboard_listen" "0.0.0.0:7100" }}
{{- end }}
{{- $context := merge (dict "component" "namenode" "settings" $settings) . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "annulet.name" . }}-namenode
  labels: {{- include "annulet.labels" $context | nindent 4 }}
spec:
  replicas: {{ $values.count }}
  {{- include "annulet.statefulSetSpec" $context | nindent 2 }}
  template:
    metadata: {{- include "annulet.podMetadata" $context | nindent 6 }}
    spec:
      {{- if $usesApi }}
      serviceAccountName: {{ include "annulet.name" . }}-namenode
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      {{- include "annulet.podSpec" $context | nindent 6 }}
        {{- with $values.etcd.existingSecret }}
        - {name: etcd, secret: {secretName: {{ . }}, defaultMode: 0440}}
        {{- end }}
      containers:
        - name: namenode
          {{- include "annulet.container" $context | nindent 10 }}
            {{- if $values.etcd.existingSecret }}
            - {name: etcd, mountPath: /etc/annulet/etcd, readOnly: true}
            {{- end }}
          ports:
            - {name: control, containerPort: 7000}
            - {name: metrics, containerPort: 7500}
            - {name: dashboard, containerPort: 7100}
          env:
            {{- include "annulet.env" $context | nindent 12 }}
            {{- if .Values.dashboard.enabled }}
            - name: ANNULET_NAMENODE__DASHBOARD_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ include "annulet.authSecret" . }}, key: dashboard-password}}
            {{- end }}
