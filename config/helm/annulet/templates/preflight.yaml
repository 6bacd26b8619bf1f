{{- /* An upgrade replaces a NameNode and a DataNode at once. If the new NameNode did not start, that DataNode could neither drain nor fail over. */}}
{{- $values := .Values.namenode }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "annulet.name" . }}-preflight
  labels: {{- include "annulet.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 300
  ttlSecondsAfterFinished: 3600
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{ toJson .Values.podSecurityContext }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson $values.nodeSelector }}
      tolerations: {{ toJson $values.tolerations }}
      volumes: [{name: data, emptyDir: {}}]
      containers:
        - name: namenode
          {{- include "annulet.containerBase" (merge (dict "component" "namenode") .) | nindent 10 }}
          # A NameNode on loopback, without the cluster's secrets and store, has to run until `timeout` stops it.
          command: [sh, -c, "timeout 3 annulet namenode --data-dir /var/lib/annulet/data; test $? = 124"]
          volumeMounts: [{name: data, mountPath: /var/lib/annulet}]
          env:
            - {name: ANNULET_SECRET, value: only-for-the-preflight-check}
            {{- range $key, $value := $values.settings }}
            {{- if not (regexMatch "^(etcd|tls|dashboard|secret)_" $key) }}
            - {name: ANNULET_NAMENODE__{{ upper $key }}, value: {{ include "annulet.settingValue" $value }}}
            {{- end }}
            {{- end }}
