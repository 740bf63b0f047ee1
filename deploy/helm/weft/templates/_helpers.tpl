{{/* Takes the root and a name. */}}
{{- define "weft.metadata" -}}
{{- $root := index . 0 -}}
name: {{ index . 1 }}
namespace: {{ $root.Release.Namespace }}
labels: {app.kubernetes.io/name: {{ index . 1 }}, app.kubernetes.io/part-of: weft}
{{- end -}}

{{- define "weft.image" -}}
{{ required "set image to an image built from deploy/image/Dockerfile" .Values.image | quote }}
{{- end -}}

{{- define "weft.env" -}}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
{{- end -}}

{{/* Takes the capabilities. */}}
{{- define "weft.confined" -}}
{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, seccompProfile: {type: RuntimeDefault}, capabilities: {drop: [ALL], add: {{ toJson . }}}}
{{- end -}}

{{/* Root owns the directories on a node. Only connections of root's own group count as the kubelet's probes. */}}
{{- define "weft.nodePod" -}}
hostNetwork: true
dnsPolicy: ClusterFirstWithHostNet
automountServiceAccountToken: false
priorityClassName: system-node-critical
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{operator: Exists}]
securityContext: {runAsUser: 0, runAsGroup: 65532}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
{{- end -}}

{{- define "weft.nodeVolumes" -}}
- {name: run, hostPath: {path: /run/weft-pods, type: DirectoryOrCreate}}
- {name: state, hostPath: {path: /var/lib/weft-pods, type: DirectoryOrCreate}}
{{- end -}}

{{- define "weft.captureVolumes" -}}
- {name: netns, hostPath: {path: /var/run/netns, type: DirectoryOrCreate}}
- {name: cni-bin, hostPath: {path: {{ .Values.cni.binDir | quote }}, type: Directory}}
- {name: cni-conf, hostPath: {path: {{ .Values.cni.confDir | quote }}, type: Directory}}
{{- end -}}

{{- define "weft.controllerFlags" -}}
- --cluster={{ .Values.clusterName }}
- --datacenter={{ .Values.datacenter }}
{{- range .Values.externalServers.join }}
- --server={{ regexReplaceAll ":[0-9]+$" . "" }}:{{ $.Values.externalServers.httpsPort }}
{{- else }}
- --server=weft.{{ .Release.Namespace }}.svc:8501
{{- end }}
{{- if .Values.externalServers.join }}
- --external-secret={{ required "externalServers.join needs externalServers.secretName" .Values.externalServers.secretName }}
{{- end }}
{{- end -}}
