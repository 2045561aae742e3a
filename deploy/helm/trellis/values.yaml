# See docs/guides/KUBERNETES.md.

# The name of the StatefulSet and the prefix of all other names. The default is the release's name.
fullnameOverride: ""

# The number of nodes. Lower it only with Helm or Argo CD, whose hooks move the data first.
replicas: 3

# The mode of a new cluster: `lww` for a cache, or `strong` for queues, locks and replacing Redis with Sentinel.
# A strong cluster holds what one node holds, and evicts only if config.eviction is set. With five or more replicas,
# set config.replication-factor to 5, so that five nodes vote and two may fail.
# If this is empty, a new cluster is `lww`, and an existing one may have either mode. Changing it converts nothing: see
# docs/reference/STRONG-MODE.md.
mode: ""

image:
  # Build the image with deploy/Dockerfile, push it to your registry, and put its name here.
  repository: trellis
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets.
  pullSecrets: []

# Settings of docs/reference/CONFIGURATION.md, by their names in the configuration file. `memcached-port` and
# `grpc-port` are also added to the service.
config:
  # At most half of the memory limit below.
  max-memory: 1gb

# Keyspaces to create if they are missing, such as {name: queues, prefix: "bull:", mode: strong}.
keyspaces: []

auth:
  # An existing secret with the keys `password` and `cluster.key`. The default is the StatefulSet's name.
  # While it also has the key `previous-password`, the nodes accept both passwords.
  secretName: ""
  # Whether that secret also has the key `users.toml`.
  usersFile: false

tls:
  # An existing secret with the keys `tls.crt`, `tls.key` and `ca.crt`. The default is the StatefulSet's name with
  # `-tls`. Without a name here, config.insecure turns TLS off.
  secretName: ""

service:
  # The type of the service for clients: ClusterIP, NodePort or LoadBalancer.
  type: ClusterIP
  annotations: {}

sentinel:
  # Adds the service NAME-sentinel, on port 26379, and the replica port 6380. Turns the CLUSTER command off, unless
  # config.cluster-commands is "on".
  enabled: false

serviceMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  # An existing secret with the keys `username` and `password`, for a user who may read.
  secretName: ""
  interval: 30s
  # Labels by which your Prometheus selects its ServiceMonitors.
  labels: {}

# Kubernetes refuses changes to these after the installation.
persistence:
  size: 4Gi
  # The default is the cluster's default class.
  storageClassName: ""

backup:
  # An existing ReadWriteMany claim, which all nodes mount at /var/lib/trellis-backups.
  claimName: ""
  # Or a bucket. For an IAM role in place of a secret, annotate the service account below.
  s3:
    bucket: ""
    prefix: ""
    region: ""
    # The URL of a store other than AWS.
    endpoint: ""
    # An existing secret with the keys `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. Nodes read it when they start.
    secretName: ""
  # A duration such as 24h, or a cron expression in UTC. Without one, no backups are scheduled.
  every: ""
  # The number of backups to keep.
  keep: 7

networkPolicy:
  # Allows only the traffic among the release's pods, DNS, and what is listed below.
  enabled: false
  # Sources that may use the client and Sentinel ports, as in a policy's `from`. The default is the whole namespace.
  clients:
    - podSelector: {}
  # Sources that may use port 15000, for metrics, the dashboard and HTTP.
  admin: []
  # More egress rules, such as for S3 and the HTTP routes of jobs.
  egress: []

serviceAccount:
  # The hooks can run before the chart has created an account. With `create`, they use the namespace's default one.
  create: false
  # The default is the StatefulSet's name with `create`, and otherwise the namespace's default account.
  name: ""
  annotations: {}

# Omits runAsUser, runAsGroup and fsGroup, which are otherwise 10001, for a platform that assigns them, like OpenShift.
assignedUser: false
# Fields that replace or extend the chart's own, which meet the restricted Pod Security Standard.
podSecurityContext: {}
securityContext: {}

resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

spread:
  # `required` never puts two pods on one machine. Use `preferred` for a trial on fewer machines than pods.
  machines: required
  # `required` keeps the zones even, and starts no node that does not know its zone.
  zones: preferred

timeouts:
  # How long a node may take to load its data.
  startupSeconds: 600
  # How long a terminating pod waits until its node is safe to stop. One of two voters always waits this long.
  safeToStopSeconds: 300
  # How long each hook of a scale-down may take. Helm's --timeout also applies.
  scaleDownSeconds: 3600

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

nodeSelector: {}
tolerations: []
priorityClassName: ""
# Added to the rule of spread.machines. The hooks use only its nodeAffinity.
affinity: {}
# For the nodes and the hooks.
podLabels: {}
podAnnotations: {}
# More environment variables for the nodes, such as {name: RUST_LOG, value: debug}.
extraEnv: []
# More volumes for the nodes, and their mounts.
extraVolumes: []
extraVolumeMounts: []
