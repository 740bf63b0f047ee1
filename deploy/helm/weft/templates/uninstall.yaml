{{- /* Takes the root and the weight. */}}
{{- define "weft.hook" -}}
{{ include "weft.metadata" (list (index . 0) "weft-uninstall") }}
annotations: {helm.sh/hook: post-delete, helm.sh/hook-weight: "{{ index . 1 }}", helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
{{- end -}}
{{- /* Manifests from `helm template` are applied as a whole, and must not have these. It renders without a cluster, in which nothing is found. */}}
{{- if or .Values.uninstallHook (lookup "v1" "Namespace" "" "kube-system") }}
{{- if eq (.Values.platform | default "") "gke" }}
apiVersion: v1
kind: ResourceQuota
metadata: {{- include "weft.hook" (list . 0) | nindent 2 }}
spec: {{- include "weft.criticalQuota" . | nindent 2 }}
---
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{ omit (include "weft.hook" (list . 0) | fromYaml) "namespace" | toJson }}
rules: [{apiGroups: [""], resources: [nodes, namespaces], verbs: [list, patch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{ omit (include "weft.hook" (list . 1) | fromYaml) "namespace" | toJson }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weft-uninstall}
subjects: [{kind: ServiceAccount, name: weft-uninstall, namespace: {{ .Release.Namespace }}}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "weft.hook" (list . 0) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "weft.hook" (list . 0) | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [weft-uninstall], verbs: [get]}
  {{- with .Values.externalServers.secretName }}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ . | quote }}], verbs: [get]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "weft.hook" (list . 1) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weft-uninstall}
subjects: [{kind: ServiceAccount, name: weft-uninstall, namespace: {{ .Release.Namespace }}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "weft.hook" (list . 2) | nindent 2 }}
spec: {{- include "weft.cleanNodes" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "weft.hook" (list . 3) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata: {{- include "weft.podMetadata" (list . "uninstall-wait" dict) | nindent 6 }}
    spec:
      {{- include "weft.placement" .Values.controller | nindent 6 }}
      serviceAccountName: weft-uninstall
      restartPolicy: Never
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      securityContext: {runAsUser: 65532, runAsGroup: 65532, runAsNonRoot: true}
      containers:
        - name: wait
          {{- include "weft.image" . | nindent 10 }}
          command:
            - /weft-kubernetes
            - uninstall
            {{- include "weft.controllerFlags" . | nindent 12 }}
          env: {{- include "weft.env" . | nindent 12 }}
          resources: {{ toJson .Values.controller.resources }}
          securityContext: {{ include "weft.confined" list }}
{{- else if .Values.cleanNodes }}
{{- if eq (.Values.platform | default "") "gke" }}
apiVersion: v1
kind: ResourceQuota
metadata: {{- include "weft.metadata" (list . "weft-uninstall") | nindent 2 }}
spec: {{- include "weft.criticalQuota" . | nindent 2 }}
---
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "weft.metadata" (list . "weft-uninstall") | nindent 2 }}
spec: {{- include "weft.cleanNodes" . | nindent 2 }}
{{- end }}

{{- define "weft.cleanNodes" -}}
selector: {matchLabels: {app.kubernetes.io/name: weft-uninstall}}
template:
  metadata: {{- include "weft.podMetadata" (list . "uninstall" dict) | nindent 4 }}
  spec:
    {{- include "weft.nodePod" . | nindent 4 }}
    initContainers:
      - name: cni
        {{- include "weft.image" . | nindent 8 }}
        command: [/weft-kubernetes, remove-cni]
        env: {{- include "weft.env" . | nindent 10 }}
        resources: {{ .Values.cni.resources | default dict | toJson }}
        securityContext: {{ include "weft.elevated" (list . "DAC_OVERRIDE" "CHOWN") }}
        volumeMounts:
          - {name: run, mountPath: /run/weft-pods}
          - {name: state, mountPath: /var/lib/weft-pods}
          - {name: cni-bin, mountPath: /host/cni/bin}
          - {name: cni-conf, mountPath: /host/cni/net.d}
      - name: rules
        {{- include "weft.image" . | nindent 8 }}
        # A helper that still drains would restore the rules for probes for as long as it has its socket.
        command: [/weft, capture, -release, -socket=/run/weft-pods/helper.sock, -namespaces={{ include "weft.netnsMount" . }}]
        resources: {{ (.Values.capture).resources | default dict | toJson }}
        securityContext: {{ include "weft.elevated" (list . "SYS_ADMIN" "NET_ADMIN") }}
        volumeMounts: [{name: run, mountPath: /run/weft-pods}, {name: netns, mountPath: {{ include "weft.netnsMount" . }}, mountPropagation: HostToContainer}]
    containers:
      - name: done
        {{- include "weft.image" . | nindent 8 }}
        command: [/weft-kubernetes, sleep]
        resources: {{ .Values.cni.resources | default dict | toJson }}
        securityContext: {{ include "weft.confined" list }}
    volumes:
      {{- include "weft.nodeVolumes" . | nindent 6 }}
      {{- /* An installation whose directories do not exist must be removable too. */}}
      {{- include "weft.captureVolumes" (list . "DirectoryOrCreate") | nindent 6 }}
{{- end -}}
