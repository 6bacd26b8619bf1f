{{/* The name of the client Service, and the prefix of all others. A StatefulSet's name may have 52 characters. */}}
{{- define "annulet.name" -}}
{{ contains "annulet" .Release.Name | ternary .Release.Name (print .Release.Name "-annulet") | trunc 43 | trimSuffix "-" }}
{{- end }}

{{- define "annulet.authSecret" -}}
{{ .Values.auth.existingSecret | default (include "annulet.name" .) }}
{{- end }}

{{- define "annulet.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (print (include "annulet.name" .) "-tls") }}
{{- end }}

{{- define "annulet.serverName" -}}
{{ .Values.tls.serverName | default (printf "%s.%s.svc" (include "annulet.name" .) .Release.Namespace) }}
{{- end }}

{{- define "annulet.tlsMode" -}}
{{ if not .Values.tls.enabled }}disabled{{ else if .Values.tls.allowPlaintext }}optional{{ else }}required{{ end }}
{{- end }}

{{/* Where the NameNodes keep their store. */}}
{{- define "annulet.store" -}}
{{ if .Values.namenode.etcd.endpoints }}etcd{{ else if .Values.namenode.persistence.enabled }}volume{{ else }}kubernetes{{ end }}
{{- end }}

{{/* The name of the store's Lease in the Kubernetes API, and the prefix of its Secrets. */}}
{{- define "annulet.storeName" -}}
{{ include "annulet.name" . }}-store
{{- end }}

{{/* Helm reads numbers as floats, and would print 1e+06. */}}
{{- define "annulet.settingValue" -}}
{{ kindIs "float64" . | ternary (int64 .) . | quote }}
{{- end }}

{{/* The templates below also read `.component`: "datanode" or "namenode". The labels may do without it. */}}

{{- define "annulet.selectorLabels" -}}
app.kubernetes.io/name: annulet
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- with .component }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{/*
The selector of a StatefulSet cannot change. So Kubernetes itself refuses a switch to or from the store in its API, which would
start a second leader. validation.yaml gives the better message, but tools such as Argo CD do not run its lookups.
*/}}
{{- define "annulet.podLabels" -}}
{{ include "annulet.selectorLabels" . }}
{{- if and (eq .component "namenode") (eq (include "annulet.store" .) "kubernetes") }}
annulet/namenode-store: kubernetes
{{- end }}
{{- end }}

{{- define "annulet.labels" -}}
{{ include "annulet.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The fields that both StatefulSets have. */}}
{{- define "annulet.statefulSetSpec" -}}
serviceName: {{ include "annulet.name" . }}-{{ .component }}-headless
# After a restart of all pods, slots wait for all their copies, so no pod may hold up the start of another. Updates still go pod by pod.
podManagementPolicy: Parallel
selector:
  matchLabels: {{- include "annulet.podLabels" . | nindent 4 }}
{{- with (get .Values .component).persistence }}
{{- if .enabled }}
volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ .size | quote }}}}
      {{- with .storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "annulet.podMetadata" -}}
{{- $values := get .Values .component -}}
labels: {{- merge (include "annulet.podLabels" . | fromYaml) $values.podLabels | toYaml | nindent 2 }}
annotations: {{- merge (dict "annulet/tls" (include "annulet.tlsMode" .)) $values.podAnnotations | toYaml | nindent 2 }}
{{- end }}

{{/* The fields that both pods have. It ends within `volumes`, so that more can follow. */}}
{{- define "annulet.podSpec" -}}
{{- $values := get .Values .component -}}
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $field, $value := pick $values "affinity" "nodeSelector" "tolerations" "priorityClassName" "topologySpreadConstraints" | merge (dict "imagePullSecrets" .Values.image.pullSecrets) }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- if not $values.topologySpreadConstraints }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "annulet.selectorLabels" . | nindent 8 }}
{{- end }}
{{- if not $values.affinity }}
# Not a second spread constraint: the scheduler would ignore both on hosts without a zone.
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "annulet.selectorLabels" . | nindent 14 }}
      # A DataNode that fails together with the only NameNode cannot fail over.
      - weight: 30
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "annulet.selectorLabels" (omit . "component") | nindent 14 }}
{{- end }}
volumes:
  - {name: tmp, emptyDir: {}}
  {{- if not $values.persistence.enabled }}
  - {name: data, emptyDir: {}}
  {{- end }}
  - name: auth
    secret:
      secretName: {{ include "annulet.authSecret" . }}
      items: [{key: cluster-secret, path: cluster-secret, mode: 0440}]
  {{- if .Values.tls.enabled }}
  - {name: tls, secret: {secretName: {{ include "annulet.tlsSecret" . }}, defaultMode: 0440}}
  {{- end }}
{{- end }}

{{- define "annulet.containerBase" -}}
image: "{{ required "set image.repository to where you have pushed the image; see docs/guides/kubernetes.md" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{ toJson (get .Values .component).resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The fields that the containers of both StatefulSets have. It ends within `volumeMounts`, so that more can follow. */}}
{{- define "annulet.container" -}}
{{- $scheme := .Values.tls.enabled | ternary "HTTPS" "HTTP" -}}
{{ include "annulet.containerBase" . }}
args: [{{ .component }}]
# /healthz also answers while a node loads its volume or syncs, so no startup probe is needed.
livenessProbe:
  httpGet: {path: /healthz, port: metrics, scheme: {{ $scheme }}}
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: metrics, scheme: {{ $scheme }}}
  periodSeconds: 2
  timeoutSeconds: 2
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  - {name: data, mountPath: /var/lib/annulet}
  - {name: auth, mountPath: /etc/annulet/auth, readOnly: true}
  {{- if .Values.tls.enabled }}
  - {name: tls, mountPath: /etc/annulet/tls, readOnly: true}
  {{- end }}
{{- end }}

{{/* The variables of the server and of `kubectl exec POD -- annulet status`. The user's settings override `.settings`. */}}
{{- define "annulet.env" -}}
{{- $name := include "annulet.name" . -}}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- {name: HOST, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
- {name: ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
# Both are asked at once: the ClusterIP may lead to a dead pod, and DNS may have cached old addresses of the headless Service.
- {name: ANNULET_NAMENODE, value: "{{ $name }}-namenode:7000,{{ $name }}-namenode-headless:7000"}
- {name: ANNULET_SECRET_FILE, value: /etc/annulet/auth/cluster-secret}
{{- if .Values.tls.enabled }}
{{- $_ := set .settings "tls_allow_plaintext" .Values.tls.allowPlaintext }}
- {name: ANNULET_TLS_CERT_FILE, value: /etc/annulet/tls/tls.crt}
- {name: ANNULET_TLS_KEY_FILE, value: /etc/annulet/tls/tls.key}
- {name: ANNULET_TLS_CA_CERT_FILE, value: /etc/annulet/tls/ca.crt}
- {name: ANNULET_TLS_SERVER_NAME, value: {{ include "annulet.serverName" . | quote }}}
{{- end }}
{{- range $key, $value := mergeOverwrite .settings (get .Values .component).settings }}
- {name: ANNULET_{{ upper $.component }}__{{ upper $key }}, value: {{ include "annulet.settingValue" $value }}}
{{- end }}
{{- end }}
