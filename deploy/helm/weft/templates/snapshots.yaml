{{- if (.Values.snapshots).schedule }}
{{- if .Values.externalServers.join }}
  {{- fail "snapshots.schedule is for servers in this cluster; on machines, enable weft-snapshot.timer" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "weft.metadata" (list . "weft-snapshots") | nindent 2 }}
spec:
  schedule: {{ quote .Values.snapshots.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A run that hangs must not prevent all later ones.
      activeDeadlineSeconds: 3600
      template:
        metadata: {{- include "weft.podMetadata" (list . "snapshots" dict) | nindent 10 }}
        spec:
          {{- include "weft.placement" .Values.server | nindent 10 }}
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
          securityContext: {runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch, runAsNonRoot: true}
          containers:
            - name: snapshot
              {{- include "weft.image" . | nindent 14 }}
              command: [/weft, snapshot]
              args: [save, -verify, -keep={{ .Values.snapshots.keep | default 14 | int }}, /snapshots]
              env:
                - {name: WEFT_HTTP_ADDR, value: "https://weft.{{ .Release.Namespace }}.svc:8501"}
                - {name: WEFT_TLS_SERVER_NAME, value: server.{{ .Values.datacenter }}.consul}
                - {name: WEFT_CACERT, value: /etc/weft/keys/ca.crt}
                - {name: WEFT_HTTP_TOKEN_FILE, value: /etc/weft/keys/admin.token}
              resources: {{ .Values.snapshots.resources | default dict | toJson }}
              securityContext: {{ include "weft.confined" list }}
              volumeMounts: [{name: snapshots, mountPath: /snapshots}, {name: tmp, mountPath: /tmp}, {name: keys, mountPath: /etc/weft/keys}]
          volumes:
            - {name: tmp, emptyDir: {}}
            - name: snapshots
              persistentVolumeClaim: {claimName: {{ required "snapshots.schedule needs snapshots.claimName" .Values.snapshots.claimName | quote }}}
            - name: keys
              secret: {secretName: weft-keys, defaultMode: 0440, items: [{key: ca.crt, path: ca.crt}, {key: admin.token, path: admin.token}]}
{{- end }}
