# docs/kubernetes.md has the steps. clusterId, controllers, security.enabled and storage cannot change after the installation.

# Required: the output of `ottla storage random-uuid`.
clusterId: ""

# Built from deploy/Containerfile.
image:
  repository: ottla
  tag: latest
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of pods. Drain a broker before you lower it.
brokers: 3
# The first pods are also controllers: 1, 3, 5 or 7 of them.
controllers: 3

# Options of the brokers, such as `num.partitions: 6`. A value may name a variable of `env`, as ${env:NAME}.
config: {}

storage:
  size: 100Gi
  # Empty: the default class.
  className: ""

racks:
  # Spreads the pods over the values of topologyKey, and the replicas of each partition over the racks.
  enabled: false
  # A pod's rack is its own label of this name. Kubernetes 1.35 copies the zone and the region from the machine.
  topologyKey: topology.kubernetes.io/zone
  # For other labels or an older Kubernetes: the rack of each machine, such as `worker-1: zone-a`.
  byNode: {}

# A listener for clients outside of Kubernetes, with one Service for each broker. {id} stands for the broker's id.
external:
  enabled: false
  # Or NodePort.
  type: LoadBalancer
  # Such as kafka-{id}.example.com. For NodePort the default is the address of the pod's machine.
  host: ""
  # The port of each load balancer.
  port: 9095
  # For NodePort: the port of broker 0. The others follow it.
  firstNodePort: 31090
  annotations: {}
  loadBalancerSourceRanges: []
  # Allows this listener without security.enabled. Whoever reaches it may then do everything.
  allowPlaintext: false

# TLS and SCRAM for clients, mutual TLS between the nodes, and ACLs.
security:
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt.
  tlsSecret: ""
  # The subject of that certificate. Whoever gets this subject from the CA may do everything.
  nodeSubject: CN=ottla
  # A Secret whose key `password` is the first password of the super user `admin`.
  adminSecret: ""
  # Further ones, such as User:alice.
  superUsers: []
  # A Secret whose key `password` is the first password of the user `metrics`, who may only read the metrics.
  # Empty: the chart makes one, named after the release with -metrics at its end.
  metricsSecret: ""
  # TLS on port 8092. Without it no other machine can log in, and so Prometheus gets no metrics.
  https: true

# The REST API of the schema registry, on port 8081 of the Service. With security.enabled it has TLS and logins.
schemaRegistry:
  enabled: false

# How long a pod that is told to stop waits until the cluster can do without it.
stopWaitSeconds: 300
# false lets pods share a machine, as on a laptop.
onePodPerNode: true

# These go into the pod as they are.
resources:
  requests: { cpu: "1", memory: 1Gi }
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
podAnnotations:
  prometheus.io/scrape: "true"
  prometheus.io/port: "8092"
podLabels: {}
serviceAccountName: ""
priorityClassName: ""
nodeSelector: {}
tolerations: []
env: []
volumes: []
volumeMounts: []
