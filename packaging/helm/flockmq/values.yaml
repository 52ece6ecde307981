# The values of the FlockMQ chart, with their defaults. docs/kubernetes.md has examples.

# The number of nodes. Changing it restarts no other pod.
replicas: 3

image:
  # The name under which you have pushed or loaded the image.
  repository: flockmq
  # If empty, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# "dns": nodes find each other by the name of the headless Service, and get no access to the Kubernetes API.
# "k8s": they list its EndpointSlices, for which the chart adds a Role.
discovery: dns

# "gossip": every node keeps serving during a partition. "raft": each client ID has one owner, which requires a quorum.
consistency: gossip

# One volume for each pod. Kubernetes does not allow these values to change after installation.
persistence:
  # If false, the data is lost when all pods are deleted together. Raft mode needs true.
  enabled: true
  size: 8Gi
  # If empty, the cluster's default class.
  storageClass: ""

# A Secret with the keys cluster-secret, api-token, api-users and, for the ServiceMonitor, metrics-token. If empty, the
# chart creates one and keeps it through upgrades. Tools that render without a cluster, such as Argo CD, need this value.
existingSecret: ""

# MQTT without TLS, on port 1883.
tcp:
  enabled: true
  # Additional keys of this [[listener]], as TOML text.
  config: ""

# MQTT over TLS, on port 8883.
tls:
  # A Secret of the type kubernetes.io/tls, which is mounted at /run/flockmq/tls. If empty, the port is closed.
  secretName: ""
  # Additional keys of this [[listener]], as TOML text. Example: tls.client_ca = "/run/flockmq/tls/ca.crt"
  config: ""

# The drain timeout: how long a stopping pod may take to hand over its clients and sessions, in seconds ("90s") or minutes
# ("5m"). The grace period is 30 seconds longer.
drainTimeout: 60s

# If true, the pods accept no clients, run no bridges and are not ready until `flockmq backup restore` has succeeded.
# Afterwards it has no effect, until all volumes are lost.
waitForRestore: false

# The text of flockmq.toml. A change restarts the pods one by one.
config: ""

# Environment variables, which override `config` and the chart's own: a list as in a Pod, or a map of names to values.
env:

# The Service for clients. Only the type ClusterIP also has the HTTP port.
service:
  type: ClusterIP
  annotations: {}
  # "Local" keeps the addresses of clients, for NodePort and LoadBalancer.
  externalTrafficPolicy: ""
  # The ports of listeners in `config`. Example: [{name: ws, port: 8083}]
  extraPorts: []

# A ServiceMonitor for the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# A node derives its queue limits from the memory limit.
resources:
  requests:
    cpu: 100m
    memory: 1Gi
  limits:
    memory: 1Gi

# These two meet the Pod Security Standard "restricted".
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# If empty, the pods prefer different machines.
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# Additional volumes, such as a Secret with a password file.
extraVolumes: []
extraVolumeMounts: []

# The address that all ports are bound to. Pods with IPv6 addresses need "[::]".
bindAddress: 0.0.0.0
clusterDomain: cluster.local
# The name of the objects. If empty, the release's name, followed by "-flockmq" unless it contains that word.
fullnameOverride: ""
