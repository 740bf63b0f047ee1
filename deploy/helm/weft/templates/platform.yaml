{{- /* Pod Security would refuse the pods of both DaemonSets, and Helm would wait for them without a reason. */}}
{{- if and .Release.IsInstall (ne .Release.Namespace "kube-system") (lookup "v1" "Namespace" "" "kube-system") }}
  {{- $label := "pod-security.kubernetes.io/enforce" }}
  {{- $namespace := lookup "v1" "Namespace" "" .Release.Namespace }}
  {{- $level := dig "metadata" "labels" $label (eq .Values.platform "talos" | ternary "baseline" "privileged") $namespace }}
  {{- if ne $level "privileged" }}
    {{- $create := empty $namespace | ternary (printf "kubectl create namespace %s && " .Release.Namespace) "" }}
    {{- fail (printf "the Pod Security level %s forbids weft's pods on the nodes; first run: %skubectl label --overwrite namespace %s %s=privileged" $level $create .Release.Namespace $label) }}
  {{- end }}
{{- end }}
{{- if eq (.Values.platform | default "") "gke" }}
apiVersion: v1
kind: ResourceQuota
metadata: {{- include "weft.metadata" (list . "weft-critical-pods") | nindent 2 }}
spec: {{- include "weft.criticalQuota" . | nindent 2 }}
{{- end }}
