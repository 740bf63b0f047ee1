{{/* Takes the root and a key of `cni`. */}}
{{- define "weft.cniDir" -}}
{{- $values := (index . 0).Values -}}
{{- $key := index . 1 -}}
{{- $usual := get (dict "binDir" "/opt/cni/bin" "confDir" "/etc/cni/net.d" "netnsDir" "/var/run/netns") $key -}}
{{- $k3s := dict "binDir" "/var/lib/rancher/k3s/data/cni" "confDir" "/var/lib/rancher/k3s/agent/etc/cni/net.d" -}}
{{- $platforms := dict
  "k3s" $k3s
  "k3d" $k3s
  "gke" (dict "binDir" "/home/kubernetes/bin")
  "microk8s" (dict "binDir" "/var/snap/microk8s/current/opt/cni/bin" "confDir" "/var/snap/microk8s/current/args/cni-network")
-}}
{{- $given := get $values.cni $key | default $usual -}}
{{ eq $given $usual | ternary (dig ($values.platform | default "") $key $usual $platforms) $given }}
{{- end -}}

{{/* The path by which the plugin names network namespaces: without the link /var/run. */}}
{{- define "weft.netnsMount" -}}
{{ regexReplaceAll "^/var/" (include "weft.cniDir" (list . "netnsDir")) "/" }}
{{- end -}}

{{/* Takes the root and the hostPath type of the CNI directories. */}}
{{- define "weft.captureVolumes" -}}
- {name: netns, hostPath: {path: {{ include "weft.cniDir" (list (first .) "netnsDir") | quote }}, type: DirectoryOrCreate}}
- {name: cni-bin, hostPath: {path: {{ include "weft.cniDir" (list (first .) "binDir") | quote }}, type: {{ last . }}}}
- {name: cni-conf, hostPath: {path: {{ include "weft.cniDir" (list (first .) "confDir") | quote }}, type: {{ last . }}}}
{{- end -}}

{{/* Outside kube-system, GKE admits pods of these classes only if a quota names them. It is not meant to limit them. */}}
{{- define "weft.criticalQuota" -}}
hard: {pods: 100k}
scopeSelector:
  matchExpressions: [{scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}]
{{- end -}}
