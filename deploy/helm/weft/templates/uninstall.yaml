{{- /* Takes the root and the weight. */}}
{{- define "weft.hook" -}}
{{ include "weft.metadata" (list (index . 0) "weft-uninstall") }}
annotations: {helm.sh/hook: post-delete, helm.sh/hook-weight: "{{ index . 1 }}", helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
{{- end -}}
{{- /* Manifests from `helm template` are applied as a whole, and must not have these. It renders without a cluster, in which nothing is found. */}}
{{- if lookup "v1" "Namespace" "" "kube-system" }}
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
    spec:
      serviceAccountName: weft-uninstall
      restartPolicy: Never
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      securityContext: {runAsUser: 65532, runAsGroup: 65532}
      containers:
        - name: wait
          image: {{ include "weft.image" . }}
          command:
            - /weft-kubernetes
            - uninstall
            {{- include "weft.controllerFlags" . | nindent 12 }}
          env: {{- include "weft.env" . | nindent 12 }}
          securityContext: {{ include "weft.confined" list }}
{{- else if .Values.cleanNodes }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "weft.metadata" (list . "weft-uninstall") | nindent 2 }}
spec: {{- include "weft.cleanNodes" . | nindent 2 }}
{{- end }}

{{- define "weft.cleanNodes" -}}
selector: {matchLabels: {app.kubernetes.io/name: weft-uninstall}}
template:
  metadata:
    labels: {app.kubernetes.io/name: weft-uninstall}
  spec:
    {{- include "weft.nodePod" . | nindent 4 }}
    initContainers:
      - name: cni
        image: {{ include "weft.image" . }}
        command: [/weft-kubernetes, remove-cni]
        env: {{- include "weft.env" . | nindent 10 }}
        securityContext: {{ include "weft.confined" list }}
        volumeMounts:
          - {name: run, mountPath: /run/weft-pods}
          - {name: state, mountPath: /var/lib/weft-pods}
          - {name: cni-bin, mountPath: /host/cni/bin}
          - {name: cni-conf, mountPath: /host/cni/net.d}
      - name: rules
        image: {{ include "weft.image" . }}
        command: [/weft, capture, -release, -namespaces=/run/netns]
        securityContext: {{ include "weft.confined" (list "SYS_ADMIN" "NET_ADMIN") }}
        volumeMounts: [{name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}]
    containers:
      - name: done
        image: {{ include "weft.image" . }}
        command: [/weft-kubernetes, sleep]
        securityContext: {{ include "weft.confined" list }}
    volumes:
      {{- include "weft.nodeVolumes" . | nindent 6 }}
      {{- include "weft.captureVolumes" . | nindent 6 }}
{{- end -}}
