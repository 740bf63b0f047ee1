{{- if (.Values.snapshots).schedule }}
{{- if .Values.externalServers.join }}
  {{- fail "snapshots.schedule is for servers in this cluster; on machines, enable weft-snapshot.timer" }}
{{- end }}
{{- $s3 := .Values.snapshots.s3 | default dict }}
{{- if and $s3.url .Values.snapshots.claimName }}
  {{- fail "set either snapshots.claimName or snapshots.s3.url" }}
{{- end }}
{{- if and (not $s3.url) (compact (values $s3)) }}
  {{- fail "the settings in snapshots.s3 need snapshots.s3.url" }}
{{- end }}
{{- if and $s3.kmsKey (eq ($s3.encryption | default "") "AES256") }}
  {{- fail "snapshots.s3.kmsKey needs the encryption aws:kms" }}
{{- end }}
{{- if $s3.url }}
# The identity that an IAM role trusts. It has no permissions in the cluster.
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "weft.metadata" (list . "weft-snapshots") | nindent 2 }}
---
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
          {{- if $s3.url }}
          serviceAccountName: weft-snapshots
          {{- end }}
          automountServiceAccountToken: false
          enableServiceLinks: false
          imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
          securityContext: {runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch, runAsNonRoot: true}
          containers:
            - name: snapshot
              {{- include "weft.image" . | nindent 14 }}
              command: [/weft, snapshot]
              args: [save, -verify, -keep={{ .Values.snapshots.keep | default 14 | int }}, {{ if $s3.url }}{{ print (trimSuffix "/" $s3.url) "/" | quote }}{{ else }}/snapshots{{ end }}]
              env:
                - {name: WEFT_HTTP_ADDR, value: "https://weft.{{ .Release.Namespace }}.svc:8501"}
                - {name: WEFT_TLS_SERVER_NAME, value: server.{{ .Values.datacenter }}.consul}
                - {name: WEFT_CACERT, value: /etc/weft/keys/ca.crt}
                - {name: WEFT_HTTP_TOKEN_FILE, value: /etc/weft/keys/admin.token}
                {{- $variables := dict "AWS_REGION" $s3.region "AWS_ENDPOINT_URL_S3" $s3.endpoint "AWS_ROLE_ARN" $s3.roleArn "WEFT_S3_ADDRESSING" $s3.addressing "WEFT_S3_ENCRYPTION" $s3.encryption "WEFT_S3_KMS_KEY" $s3.kmsKey }}
                {{- range $name, $value := $variables }}
                {{- if $value }}
                - {name: {{ $name }}, value: {{ quote $value }}}
                {{- end }}
                {{- end }}
                {{- if $s3.roleArn }}
                - {name: AWS_WEB_IDENTITY_TOKEN_FILE, value: /etc/weft/s3-identity/token}
                {{- end }}
                {{- if $s3.caConfigMapName }}
                - {name: AWS_CA_BUNDLE, value: /etc/weft/s3-ca/ca.crt}
                {{- end }}
              {{- with $s3.secretName }}
              envFrom: [{secretRef: {name: {{ quote . }}}}]
              {{- end }}
              resources: {{ .Values.snapshots.resources | default dict | toJson }}
              securityContext: {{ include "weft.confined" list }}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
                - {name: keys, mountPath: /etc/weft/keys}
                {{- if not $s3.url }}
                - {name: snapshots, mountPath: /snapshots}
                {{- end }}
                {{- if $s3.roleArn }}
                - {name: s3-identity, mountPath: /etc/weft/s3-identity}
                {{- end }}
                {{- if $s3.caConfigMapName }}
                - {name: s3-ca, mountPath: /etc/weft/s3-ca}
                {{- end }}
          volumes:
            - {name: tmp, emptyDir: {}}
            {{- if not $s3.url }}
            - name: snapshots
              persistentVolumeClaim: {claimName: {{ required "snapshots.schedule needs snapshots.claimName or snapshots.s3.url" .Values.snapshots.claimName | quote }}}
            {{- end }}
            {{- if $s3.roleArn }}
            - name: s3-identity
              projected: {sources: [{serviceAccountToken: {audience: sts.amazonaws.com, path: token}}]}
            {{- end }}
            {{- with $s3.caConfigMapName }}
            - name: s3-ca
              configMap: {name: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
            {{- end }}
            - name: keys
              secret: {secretName: weft-keys, defaultMode: 0440, items: [{key: ca.crt, path: ca.crt}, {key: admin.token, path: admin.token}]}
{{- end }}
