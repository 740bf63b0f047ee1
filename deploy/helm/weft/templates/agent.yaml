{{- /* Pods go on while their agent is replaced, so it does not leave. */}}
{{- $config := mergeOverwrite (dict
  "data_dir" "/var/lib/weft-pods/agent"
  "log_level" .Values.logLevel
  "retry_join" (.Values.externalServers.join | default (list (printf "weft-server.%s.svc" .Release.Namespace)))
  "retry_interval" "2s"
  "leave_on_terminate" false
  "proxy" (dict "socket" "/run/weft-pods/proxy.sock")
  ) (include "weft.metricsConfig" . | fromYaml) .Values.agent.config }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "weft.metadata" (list . "weft-agent") | nindent 2 }}
data:
  agent.json: {{ toJson $config | quote }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "weft.metadata" (list . "weft-agent") | nindent 2 }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "weft.metadata" (list . "weft-agent") | nindent 2 }}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: weft-agent}}
  template:
    metadata: {{- include "weft.podMetadata" (list . "agent" (dict "weft/records-version" "4" "weft/config" (toJson $config | sha256sum))) | nindent 6 }}
    spec:
      {{- include "weft.nodePod" . | nindent 6 }}
      serviceAccountName: weft-agent
      enableServiceLinks: false
      initContainers:
        - name: join
          {{- include "weft.image" . | nindent 10 }}
          command: [/weft-kubernetes, join, --controller=weft-controller.{{ .Release.Namespace }}.svc, --credentials=/etc/weft/login, --output=/var/lib/weft-pods/joined.json]
          resources: {{ toJson .Values.agent.resources }}
          securityContext: {{ include "weft.confined" list }}
          volumeMounts: [{name: state, mountPath: /var/lib/weft-pods}, {name: login, mountPath: /etc/weft/login}]
      containers:
        - name: agent
          {{- include "weft.image" . | nindent 10 }}
          command: [/weft, agent, -node=$(NODE_NAME), -bind=$(POD_IP), -config-file=/etc/weft/config/agent.json, -config-file=/var/lib/weft-pods/joined.json]
          env: {{- include "weft.env" . | nindent 12 }}
          {{- if (.Values.metrics).enabled }}
          args: ['-hcl=addresses { metrics = "$(POD_IP)" }']
          ports: [{name: metrics, containerPort: {{ include "weft.metricsPort" . }}}]
          {{- end }}
          # A rollback stops the first agent at once. It must still learn that proxies of 0.1 are starting, and adapt its own.
          lifecycle: {preStop: {sleep: {seconds: 3}}}
          # It has an answer only from a server.
          readinessProbe: {httpGet: {host: 127.0.0.1, port: 8500, path: /v1/status/leader}, periodSeconds: 2, timeoutSeconds: 2}
          {{- include "weft.livenessProbes" (dict "host" "127.0.0.1" "port" 8500 "path" "/v1/agent/version") | nindent 10 }}
          resources: {{ toJson .Values.agent.resources }}
          securityContext: {{ include "weft.confined" list }}
          volumeMounts:
            - {name: run, mountPath: /run/weft-pods}
            - {name: state, mountPath: /var/lib/weft-pods}
            - {name: config, mountPath: /etc/weft/config}
            {{- range $at, $secret := (.Values.terminatingGateways).secrets }}
            - {name: egress-{{ $at }}, mountPath: /etc/weft/egress/{{ $secret }}, readOnly: true}
            {{- end }}
      volumes:
        {{- include "weft.nodeVolumes" . | nindent 8 }}
        - {name: config, configMap: {name: weft-agent}}
        {{- range $at, $secret := (.Values.terminatingGateways).secrets }}
        {{- /* A missing Secret must not keep the agents from starting. The gateway reports the missing file instead. */}}
        - {name: egress-{{ $at }}, secret: {secretName: {{ quote $secret }}, optional: true, defaultMode: 0400}}
        {{- end }}
        - name: login
          projected:
            sources: [{configMap: {name: weft-login}}, {serviceAccountToken: {audience: weft, expirationSeconds: 600, path: token}}]
