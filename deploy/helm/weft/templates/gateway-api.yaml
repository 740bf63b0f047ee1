{{- if .Values.gatewayApi }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: gatewayparameters.mesh.weft
  # Deleting the definition would delete all users' resources.
  annotations: {helm.sh/resource-policy: keep}
spec:
  group: mesh.weft
  scope: Namespaced
  names: {kind: GatewayParameters, plural: gatewayparameters, singular: gatewayparameters}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          description: Configures the Deployment and the Service of the Gateways that refer to it, directly or through their class.
          properties:
            # The controller validates the fields, and reports errors in the status of the Gateway or the GatewayClass.
            spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: weft-controller-gateways}
rules:
  - {apiGroups: [mesh.weft], resources: [gatewayparameters], verbs: [list, watch]}
  # For the CA certificates of BackendTLSPolicies.
  - {apiGroups: [""], resources: [configmaps], verbs: [list, watch]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list, watch, create, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: weft-controller-gateways}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weft-controller-gateways}
subjects: [{kind: ServiceAccount, name: weft-controller, namespace: {{ .Release.Namespace }}}]
{{- end }}
