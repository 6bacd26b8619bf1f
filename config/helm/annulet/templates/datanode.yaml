{{- $name := include "annulet.name" . }}
{{- $values := .Values.datanode }}
{{- $settings := dict "id" "$(POD_NAME)" "listen" "0.0.0.0:7001" "announce" "$(POD_IP)" "host" "$(HOST)" "zone" "$(ZONE)"
    "metrics_listen" "0.0.0.0:7501" "drain_listen" "off" }}
{{- if $values.persistence.enabled }}
{{- $_ := set $settings "data_dir" "/var/lib/annulet/data" }}
{{- end }}
{{- if $values.settings.spill_max }}
{{- $_ := set $settings "spill_dir" "/var/lib/annulet/spill" }}
{{- end }}
{{- if .Values.sentinel.enabled }}
{{- $_ := merge $settings (dict "sentinel_listen" "0.0.0.0:26379" "sentinel_master_name" .Values.sentinel.masterName) }}
{{- end }}
{{- if .Values.tls.enabled }}
{{- /* Cluster clients and Sentinel clients check the certificate against the address that they are told. */}}
{{- $podHost := printf "$(POD_NAME).%s-datanode-headless.%s.svc" $name .Release.Namespace }}
{{- $_ := set $settings "cluster_announce" (print $podHost ":7101") }}
{{- if .Values.sentinel.enabled }}
{{- $_ := mergeOverwrite $settings (dict "announce" $podHost "peer_announce" "$(POD_IP)") }}
{{- end }}
{{- end }}
{{- $context := merge (dict "component" "datanode" "settings" $settings) . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-datanode") }}
{{- /* After `helm uninstall`, each volume that was kept may have keys, and needs its pod. */}}
{{- $initialCount := 3 }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if regexMatch (printf "^data-%s-datanode-[0-9]+$" $name) .metadata.name }}
{{- $initialCount = max $initialCount (splitList "-" .metadata.name | last | atoi | add1) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-datanode
  labels: {{- include "annulet.labels" $context | nindent 4 }}
spec:
  replicas: {{ $values.count | default (dig "spec" "replicas" $initialCount $installed) }}
  {{- include "annulet.statefulSetSpec" $context | nindent 2 }}
  template:
    metadata: {{- include "annulet.podMetadata" $context | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}-datanode
      # Besides the drain: the preStop hook, the request to the API, and the last sync of the log.
      terminationGracePeriodSeconds: {{ add $values.settings.drain_timeout_s 90 }}
      {{- include "annulet.podSpec" $context | nindent 6 }}
      containers:
        - name: datanode
          {{- include "annulet.container" $context | nindent 10 }}
          ports:
            - {name: client, containerPort: 7001}
            - {name: cluster, containerPort: 7101}
            - {name: peer, containerPort: 7201}
            - {name: metrics, containerPort: 7501}
            {{- if .Values.sentinel.enabled }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          env:
            {{- include "annulet.env" $context | nindent 12 }}
            - {name: ANNULET_STATEFULSET_POD, value: $(POD_NAME)}
            - name: ANNULET_DATANODE__REQUIREPASS
              valueFrom: {secretKeyRef: {name: {{ include "annulet.authSecret" . }}, key: password}}
            {{- if and .Values.sentinel.enabled .Values.sentinel.existingSecret }}
            - name: ANNULET_DATANODE__SENTINEL_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ .Values.sentinel.existingSecret }}, key: sentinel-password}}
            {{- end }}
          lifecycle:
            preStop:
              exec:
                # The pod leaves the Service first. Then it waits for a NameNode that is being updated too, without which no replica
                # can take over, and for replicas that are still being rebuilt.
                command: [sh, -c, "sleep 5; annulet status --wait --timeout 30 || true"]
