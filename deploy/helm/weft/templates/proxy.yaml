{{- $unit := get (dict "s" 1 "m" 60 "h" 3600) (regexFind "[smh]$" .Values.proxy.drain) }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "weft.metadata" (list . "weft-proxy") | nindent 2 }}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: weft-proxy}}
  # The new pod takes the listeners from the old one, which ends with its last connection.
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  minReadySeconds: 2
  template:
    metadata:
      labels: {app.kubernetes.io/name: weft-proxy, app.kubernetes.io/part-of: weft}
      annotations: {weft/records-version: "2", kubectl.kubernetes.io/default-container: proxy}
    spec:
      {{- include "weft.nodePod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ mul (regexFind "^[0-9]+" .Values.proxy.drain | atoi) $unit }}
      initContainers:
        # It ends after the proxy, which needs its sockets.
        - name: capture
          restartPolicy: Always
          image: {{ include "weft.image" . }}
          command: [/weft, capture, -pods, -socket=/run/weft-pods/helper.sock, -namespaces=/run/netns]
          securityContext: {{ include "weft.confined" (list "SYS_ADMIN" "NET_ADMIN" "NET_RAW") }}
          volumeMounts: [{name: run, mountPath: /run/weft-pods}, {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}]
      containers:
        - name: proxy
          image: {{ include "weft.image" . }}
          command: [/weft, proxy, run, -socket, /run/weft-pods/proxy.sock, -take-over]
          resources: {{ toJson .Values.proxy.resources }}
          securityContext: {{ include "weft.confined" list }}
          volumeMounts: [{name: run, mountPath: /run/weft-pods}]
        - name: cni
          image: {{ include "weft.image" . }}
          command: [/weft-kubernetes, install-cni]
          env: {{- include "weft.env" . | nindent 12 }}
          startupProbe: {exec: {command: [/weft-kubernetes, check-cni]}, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 600}
          readinessProbe: {exec: {command: [/weft-kubernetes, check-cni]}, timeoutSeconds: 5, failureThreshold: 1}
          securityContext: {{ include "weft.confined" list }}
          volumeMounts: [{name: run, mountPath: /run/weft-pods}, {name: cni-bin, mountPath: /host/cni/bin}, {name: cni-conf, mountPath: /host/cni/net.d}]
      volumes:
        {{- include "weft.nodeVolumes" . | nindent 8 }}
        {{- include "weft.captureVolumes" . | nindent 8 }}
