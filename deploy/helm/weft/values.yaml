# Built from deploy/image/Dockerfile. Required.
image: ""
imagePullSecrets: []
# These two cannot be changed later.
datacenter: dc1
# Tells this Kubernetes cluster from others with the same servers.
clusterName: kubernetes
logLevel: info
# Make each Kubernetes namespace a weft namespace. Without it, only a name that is taken in `default` goes into one.
namespaces: false
# Names in `default` that several namespaces, or pods and machines, use together. `shop/*`: a namespace that several clusters use together.
sharedNames: []

server:
  replicas: 3
  # Empty: the cluster's default.
  storageClass: ""
  storage: 10Gi
  resources: {requests: {cpu: 100m, memory: 128Mi}}
  nodeSelector: {}
  tolerations: []
  # Further settings, with the keys of a configuration file.
  config: {}

# With these, no servers run in this cluster.
externalServers:
  join: []
  httpsPort: 8501
  # A Secret with ca.crt and token; also tls.crt and tls.key if the servers demand a client certificate.
  secretName: ""

agent:
  resources: {requests: {cpu: 50m, memory: 64Mi}}
  config: {}

proxy:
  # How long the connections of a replaced proxy may go on.
  drain: 1h
  resources: {requests: {cpu: 100m, memory: 32Mi}}

controller:
  resources: {requests: {cpu: 50m, memory: 64Mi}}

cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d

# Serve the Gateways of the class `weft`. For that the controller may read all Secrets, and create Deployments and Services.
gatewayApi: true

sync:
  toWeft: false
  toKubernetes: false

# Only for `helm template`: renders the DaemonSet that `helm uninstall` runs on its own.
cleanNodes: false
