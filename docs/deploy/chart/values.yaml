# The objects are named after the release. docs/operate/pods.md has the procedures.

# The number of members, from 1 to 9. Three survive one failure, and five survive two. 0 stops the cluster.
replicas: 3

image:
  repository: localhost/dkv
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The cluster's token, which keeps out the pods of other clusters. It is no secret. The default is NAMESPACE.RELEASE.
token: ""

# memory, disk, redb or fjall. By default a volume keeps its engine, and a new one gets memory.
engine: ""

tls:
  # A Secret with ca.crt, and with POD.crt and POD.key for each pod. The default is RELEASE-certs.
  secretName: ""
  certManager:
    # Let cert-manager fill that Secret with one certificate for all pods, and RELEASE-client with one for clients.
    enabled: false
    # An issuer that provides ca.crt, such as {kind: Issuer, name: dkv}. By default the chart creates a CA.
    issuerRef: {}
    clusterDomain: cluster.local

storage:
  # Kubernetes cannot change these two in an existing StatefulSet.
  size: 8Gi
  className: ""

resources:
  requests: { cpu: 500m, memory: 2Gi }
  # The member's budgets follow from this limit. With the memory engine, the quota is a third of it.
  limits: { memory: 2Gi }

backup:
  # s3://BUCKET/PREFIX, or /backups together with claimName.
  to: ""
  interval: 1h
  keep: 24
  # A Secret with the AWS_* variables.
  secretName: ""
  # A ReadWriteMany claim, which the pods mount at /backups.
  claimName: ""

restore:
  # The URL of a backup, or its path below /backups. While this is set, the release restores it and runs no member.
  from: ""
  # Must exceed the number of writes since the backup, so that no revision is used twice.
  bumpRevision: 1000000000
  extraArgs: []

# Each of these is required, preferred or none.
spread:
  nodes: required
  zones: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""

disruptionBudget:
  enabled: true

# Upgrade even if the cluster has no quorum, or if so many pods are down that the restart of another costs it.
allowDowntime: false

# How long a pod that is scaled away keeps serving while the quorum needs it. Any other pod stops within seconds.
terminationGracePeriodSeconds: 3600

networkPolicy:
  # Lets only members reach the peer port.
  enabled: true
  # Who may reach the client port and the metrics port, as in the `from` of a rule. An empty list allows all.
  clients: []
  metrics: []

prometheus:
  # Creates a PodMonitor and a PrometheusRule for the Prometheus operator.
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}

serviceAccount:
  annotations: {}
podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

# Further flags of `dkv serve`, and further parts of the pods.
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
