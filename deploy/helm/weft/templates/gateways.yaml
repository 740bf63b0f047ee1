{{- /* These pods only provide a network namespace. The weft-proxy of each pod's node listens in it, and carries the traffic. */}}
{{- $gateways := list }}
{{- $mesh := .Values.meshGateway | default dict }}
{{- $terminating := .Values.terminatingGateways | default dict }}
{{- if $mesh.enabled }}
  {{- $gateways = append $gateways (dict "name" "mesh-gateway" "kind" "mesh-gateway" "values" $mesh) }}
  {{- $service := $mesh.service | default dict }}
  {{- $type := $service.type | default "LoadBalancer" }}
  {{- $wan := dict "weft/wan-host" (($mesh.wanAddress).host | default "") "weft/wan-port" (($mesh.wanAddress).port | default "" | toString) }}
apiVersion: v1
kind: Service
metadata: {{- include "weft.metadata" (list . "weft-mesh-gateway") | nindent 2 }}
  annotations: {{ merge $wan ($service.annotations | default dict) | toJson }}
spec:
  type: {{ $type }}
  selector: {app.kubernetes.io/name: weft-mesh-gateway}
  ports:
    - name: tls
      port: {{ $service.port | default 443 }}
      targetPort: 8443
      {{- if and $service.nodePort (ne $type "ClusterIP") }}
      nodePort: {{ $service.nodePort }}
      {{- end }}
  {{- if eq $type "LoadBalancer" }}
  {{- with $service.loadBalancerClass }}
  loadBalancerClass: {{ quote . }}
  {{- end }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- end }}
{{- end }}
{{- if $terminating.enabled }}
  {{- $names := list "agent" "controller" "mesh-gateway" "proxy" "server" }}
  {{- range $terminating.gateways | default (list (dict "name" "terminating-gateway")) }}
    {{- if has .name $names }}
      {{- fail (printf "terminatingGateways.gateways: the name %s is in use; choose another name" .name) }}
    {{- end }}
    {{- $names = append $names .name }}
    {{- $values := deepCopy ($terminating.defaults | default dict) }}
    {{- range $key, $value := . }}
      {{- $_ := set $values $key $value }}
    {{- end }}
    {{- $gateways = append $gateways (dict "name" .name "kind" "terminating-gateway" "values" $values) }}
  {{- end }}
{{- end }}
{{- range $gateways }}
{{- $name := print "weft-" .name }}
{{- $values := .values }}
{{- $labels := dict "app.kubernetes.io/name" $name "app.kubernetes.io/part-of" "weft" "weft/gateway-kind" .kind "weft/gateway-name" .name }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "weft.metadata" (list $ $name) | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {app.kubernetes.io/name: {{ $name }}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "weft.metadata" (list $ $name) | nindent 2 }}
spec:
  replicas: {{ dig "replicas" 2 $values }}
  selector: {matchLabels: {app.kubernetes.io/name: {{ $name }}}}
  strategy: {rollingUpdate: {maxUnavailable: 0}}
  # Callers must learn of a new pod before the previous pod stops.
  minReadySeconds: 5
  template:
    metadata:
      labels: {{ merge $labels ($values.podLabels | default dict) ($.Values.podLabels | default dict) | toJson }}
      annotations: {{ merge dict ($values.podAnnotations | default dict) ($.Values.podAnnotations | default dict) | toJson }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson $.Values.imagePullSecrets }}
      priorityClassName: {{ $values.priorityClassName | default "" | quote }}
      securityContext: {runAsUser: 65532, runAsGroup: 65532, runAsNonRoot: true}
      nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") ($values.nodeSelector | default dict) | toJson }}
      tolerations: {{ $values.tolerations | default list | toJson }}
      affinity: {{ $values.affinity | default (include "weft.antiAffinity" $name | fromYaml) | toJson }}
      topologySpreadConstraints: {{ $values.topologySpreadConstraints | default list | toJson }}
      terminationGracePeriodSeconds: 50
      containers:
        - name: gateway
          {{- include "weft.image" $ | nindent 10 }}
          command: [/weft-kubernetes, sleep]
          ports: [{name: tls, containerPort: 8443}]
          readinessProbe: {tcpSocket: {port: 8443}, periodSeconds: 2, timeoutSeconds: 2}
          # The proxy accepts connections for another 10 seconds, and then drains them for 30 seconds.
          lifecycle: {preStop: {sleep: {seconds: 45}}}
          resources: {{ $values.resources | default (dict "requests" (dict "cpu" "10m" "memory" "16Mi")) | toJson }}
          securityContext: {{ include "weft.confined" list }}
{{- end }}
