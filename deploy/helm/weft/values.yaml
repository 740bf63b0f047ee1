# Required. The multi-architecture image of tools/release.sh, or an image built from deploy/image/Dockerfile for the nodes' architecture.
image: ""
imagePullSecrets: []
# Empty: Kubernetes decides by the tag.
imagePullPolicy: ""
# k3s, k3d, gke, microk8s or talos. Others need none; see docs/src/how-to/kubernetes-platforms.md.
platform: ""
# For all pods of this chart. server, agent, proxy and controller may each have these two as well.
podLabels: {}
podAnnotations: {}
# These two cannot be changed later.
datacenter: dc1
# Tells this Kubernetes cluster from others with the same servers.
clusterName: kubernetes
logLevel: info
# Make each Kubernetes namespace a weft namespace. Without it, only a name that is taken in `default` goes into one.
namespaces: false
# Names in `default` that several namespaces, or pods and machines, use together. `shop/*`: a namespace that several clusters use together.
sharedNames: []
# Take the protocol of each port from its appProtocol or its name. null: on for a new installation, and off for an installation that began with 0.2 or earlier.
protocolsFromPortNames: null
# Run a Job before an installation or upgrade that updates weft's CRDs, if they differ from those in crds/.
updateCrds: true

server:
  replicas: 3
  # Empty: the cluster's default.
  storageClass: ""
  storage: 10Gi
  resources: {requests: {cpu: 100m, memory: 128Mi}}
  nodeSelector: {}
  tolerations: []
  # Empty: on different nodes and in different zones, where possible.
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: ""
  # Further settings, with the keys of a configuration file.
  config: {}

# With these, no servers run in this cluster.
externalServers:
  join: []
  httpsPort: 8501
  # A Secret with ca.crt and token; also tls.crt and tls.key if the servers demand a client certificate.
  secretName: ""

# The pods that run on every node: weft-agent, weft-proxy, and those of the uninstallation.
nodes:
  # An admission policy keeps new pods of the mesh off a node until weft is ready there. For that the controller may label namespaces.
  holdPods: true
  nodeSelector: {}
  # Empty: all nodes except those of Fargate and of virtual kubelets.
  affinity: {}
  tolerations: [{operator: Exists}]
  priorityClassName: system-node-critical
  # Such as {type: spc_t}.
  seLinuxOptions: {}
  # For the containers that enter the networks of pods or write to the CNI directories.
  privileged: false

agent:
  resources: {requests: {cpu: 50m, memory: 64Mi}}
  config: {}

proxy:
  # How long the connections of a replaced proxy may go on.
  drain: 1h
  resources: {requests: {cpu: 100m, memory: 32Mi}}

capture:
  resources: {requests: {cpu: 10m, memory: 16Mi}}

controller:
  # One replica writes to weft, and all replicas admit agents.
  replicas: 2
  resources: {requests: {cpu: 50m, memory: 64Mi}}
  nodeSelector: {}
  tolerations: []
  # Empty: on different nodes and in different zones, where possible.
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: system-cluster-critical

cni:
  # The container runtime's directories. `platform` replaces those that are left as they are here.
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
  netnsDir: /var/run/netns
  resources: {requests: {cpu: 10m, memory: 16Mi}}

# Servers and agents serve /metrics at a port of its own, without a token. The metrics name services.
metrics:
  enabled: false
  port: 20200
  # For the Prometheus Operator, in place of the annotations prometheus.io/*.
  podMonitor: {enabled: false, labels: {}}

snapshots:
  # As in a CronJob, such as "0 3 * * *". Empty: none.
  schedule: ""
  # A PersistentVolumeClaim of yours in weft's namespace. Set either this or s3.url.
  claimName: ""
  # See docs/src/reference/snapshots.md.
  s3:
    # A prefix, such as s3://backups/weft/dc1/.
    url: ""
    region: ""
    # For storage other than Amazon S3, such as https://storage.example:9000.
    endpoint: ""
    # path, virtual or auto.
    addressing: ""
    # A Secret of yours with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. All its keys become environment variables.
    secretName: ""
    # In place of a Secret: an IAM role that trusts the service account weft-snapshots.
    roleArn: ""
    # A ConfigMap of yours with the storage's private CA in the key ca.crt.
    caConfigMapName: ""
    # AES256 or aws:kms. Empty: the bucket's setting.
    encryption: ""
    kmsKey: ""
  keep: 14
  resources: {}

# Serve the Gateways of the class `weft`. For that the controller may read all Secrets and ConfigMaps, and create Deployments and Services.
gatewayApi: true

# Serve the Ingresses of the class `weft`. This needs gatewayApi. See docs/src/reference/ingress.md.
ingress:
  enabled: true
  # Annotations of the IngressClass. Those of ingress-nginx are defaults for all its Ingresses.
  annotations: {}
  # The name of a GatewayParameters resource in weft's namespace, for the gateway's Deployment and Service.
  parameters: ""

# Carries calls between this cluster and its peers. See docs/src/how-to/kubernetes-clusters.md.
meshGateway:
  enabled: false
  replicas: 2
  service:
    # LoadBalancer, NodePort or ClusterIP.
    type: LoadBalancer
    port: 443
    # 0: Kubernetes chooses.
    nodePort: 0
    annotations: {}
    loadBalancerClass: ""
    loadBalancerSourceRanges: []
  # The address at which other clusters reach the gateway. Empty or 0: that of the Service.
  wanAddress: {host: "", port: 0}
  # podLabels and podAnnotations are also accepted here.
  resources: {requests: {cpu: 10m, memory: 16Mi}}
  nodeSelector: {}
  tolerations: []
  # Empty: on different nodes and in different zones, where possible.
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: ""

# Carry calls to services outside the mesh. See docs/src/how-to/kubernetes-egress.md.
terminatingGateways:
  enabled: false
  # Each item has the name of a TerminatingGateway resource, and may override the defaults.
  gateways: [{name: terminating-gateway}]
  # Accepts the pod settings of meshGateway, from resources to priorityClassName.
  defaults:
    replicas: 2
  # Secrets in weft's namespace with CA or client certificates. The agents of all nodes mount them at /etc/weft/egress/NAME.
  secrets: []

sync:
  toWeft: false
  toKubernetes: false

# For Argo CD, which renders without a cluster: always render the hook that cleans the nodes after a deletion.
uninstallHook: false
# Only for `helm template`: renders the DaemonSet that `helm uninstall` runs on its own.
cleanNodes: false
