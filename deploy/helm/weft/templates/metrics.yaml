{{- if ((.Values.metrics).podMonitor).enabled }}
{{- if not .Values.metrics.enabled }}
  {{- fail "metrics.podMonitor needs metrics.enabled" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{ merge (include "weft.metadata" (list . "weft") | fromYaml) (pick .Values.metrics.podMonitor "labels") | toJson }}
spec:
  selector:
    matchExpressions: [{key: app.kubernetes.io/name, operator: In, values: [weft-server, weft-agent]}]
  podMetricsEndpoints:
    - port: metrics
      # The alerts and dashboards need these labels. A server has the name of its pod, an agent that of its node.
      relabelings:
        - {targetLabel: job, replacement: weft}
        - {targetLabel: datacenter, replacement: {{ quote .Values.datacenter }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_node_name]}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name], regex: "(weft-server-.*)"}
{{- end }}
