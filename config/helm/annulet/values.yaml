# Every value with its default. How to use the chart: docs/guides/kubernetes.md

image:
  # Required: where you have pushed the image of config/Containerfile.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # As in [{name: registry-credentials}].
  pullSecrets: []

replication:
  # Replicas of each slot, besides its owner. This is not the number of pods: see datanode.count.
  replicas: 1
  # sync or async; see docs/reference/guarantees.md.
  mode: sync

# The databases whose keys are spread over all DataNodes: numbers with commas, as in "0,2", or none or all. Each other database lives on
# one DataNode. This sets the modes of a new cluster. An existing cluster ignores it.
# On the command line, a comma needs a backslash: --set 'shardedDatabases=0\,2'.
shardedDatabases: "0"

auth:
  # A Secret with the keys `password` (for clients), `cluster-secret` (16 bytes or more) and `dashboard-password`.
  # Default: one is generated at the installation, and kept.
  existingSecret: ""

tls:
  enabled: false
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`, as cert-manager writes it. Default: one is generated, valid for ten years, and kept.
  existingSecret: ""
  # The name that nodes expect in the certificate. Default: that of the client Service, as in cache-annulet.default.svc.
  serverName: ""
  # Accepts plaintext too. Needed for one upgrade whenever `enabled` changes.
  allowPlaintext: false

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}

# The Service NAME-sentinel with port 26379, for clients inside Kubernetes that are configured for Redis Sentinel; see docs/guides/sentinel.md.
sentinel:
  enabled: false
  masterName: mymaster
  # A Secret with the key `sentinel-password`. Default: the port needs no password.
  existingSecret: ""

datanode:
  # The number of pods. Default: at the installation 3, or one for each volume of a previous installation; then whatever `kubectl scale` has set.
  count: null
  # A node uses 70 % of its memory limit for keys, unless `maxmemory` is among the settings.
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 1Gi}
  # Cannot be changed after the installation. Plan for three times the data of a node, and for `spill_max`.
  persistence:
    enabled: true
    size: 8Gi
    storageClass: ""
  # Keys of config/datanode.toml, except the id, ports, paths and password. With `spill_max`, cold values spill to the volume.
  settings:
    threads: 2
    # How long a pod that is removed may take to migrate its keys.
    drain_timeout_s: 600
    # A full pod evicts only keys with an expiry time. For a pure cache, add `maxmemory_policy: allkeys-lru`.
    # Keeps job queues from being evicted, even if you add a `maxmemory_policy` for the cache.
    unsharded_maxmemory_policy: noeviction
  # Default: spread over zones where that is possible.
  topologySpreadConstraints: []
  # Default: spread over hosts where that is possible.
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}

# The NameNodes keep their store in the Kubernetes API, unless you set `etcd.endpoints` or `persistence.enabled`.
namenode:
  # One NameNode leads, and the others are stand-bys. With the store on a volume, it must be 1.
  count: 3
  etcd:
    # As in [etcd-0.etcd:2379, etcd-1.etcd:2379, etcd-2.etcd:2379]. The keys are below /annulet/NAMESPACE/RELEASE.
    endpoints: []
    # A Secret that is mounted at /etc/annulet/etcd, for settings such as `etcd_ca_cert_file` and `etcd_password_file`.
    existingSecret: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 512Mi}
  # Keeps the store on a volume; `etcd.endpoints` takes precedence. To change this later, see "Change the store" in docs/guides/kubernetes.md.
  persistence:
    enabled: false
    size: 1Gi
    storageClass: ""
  # Keys of config/namenode.toml, except ports, paths and the password.
  settings: {}
  topologySpreadConstraints: []
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}

# The web dashboard, on port 7100 of the NameNode's Service.
dashboard:
  enabled: true

# Lets Kubernetes evict only one DataNode and one NameNode at a time.
podDisruptionBudget:
  enabled: true

# Resources of the Prometheus Operator.
monitoring:
  serviceMonitor: false
  prometheusRule: false
  # The labels by which your Prometheus selects both.
  labels: {}

# Set the three ids to null where the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

clusterDomain: cluster.local
