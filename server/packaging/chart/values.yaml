# The values of Cairn's chart; see "StatefulSet" in the manual. A value that Bitnami's etcd chart has too keeps its name.
# rules.yaml lists the values of that chart that have no effect here, and those that are refused. Any other value is an error.
# A value that is commented out depends on the layout: this file shows the default of "cairn", and layouts.yaml has both.

# "bitnami" takes over a release of Bitnami's chart, with its names, paths and defaults, and evaluates values as templates.
# Keep it set afterwards. The default is "cairn", in which values are plain text.
layout: ""
# An image of etcd. Until the conversion is finished, this reverts the pods one at a time, and runs that image in them.
revertImage: ""

# The objects are named RELEASE-cairn, or RELEASE if that contains "cairn". The comments below call that name NAME.
nameOverride: ""       # replaces "cairn"
fullnameOverride: ""   # replaces NAME
namespaceOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}

# The chart reads imageRegistry, imagePullSecrets, storageClass, defaultStorageClass and
# compatibility.openshift.adaptSecurityContext here.
global: {}

image:
  registry: ""
  repository: cairn
  tag: ""              # by default, the chart's version
  digest: ""           # replaces the tag
  pullPolicy: ""
  pullSecrets: []

# replicaCount: 3

auth:
  rbac:
    # Creates the user root and enables authentication, before a pod is ready. This needs a password or client certificates.
    # Turning it off later leaves authentication enabled.
    # create: true
    # The pods log in with this password, also without `create`. A new value does not change the password in the cluster.
    # A pod with a wrong password serves, but does not become ready.
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
  token:
    enabled: true
    type: ""             # simple or jwt; by default, jwt if there is a key
    privateKey:
      existingSecret: ""   # the chart generates no key
      filename: jwt-token.pem
    signMethod: RS256
    ttl: 10m             # of a JWT; in Bitnami's layout, also of the simple tokens that stand in without a key
  # Turn on TLS for both clients and peers or for neither, before the first start.
  client:
    secureTransport: false
    useAutoTLS: false    # only in Bitnami's layout
    # Requires a certificate from each client. The pods use the one in rootSecret, whose common name must be root.
    enableAuthentication: false
    existingSecret: ""   # by default, NAME-member
    rootSecret: ""       # by default, NAME-root
    # certFilename: tls.crt
    # certKeyFilename: tls.key
    # caFilename: ca.crt
  peer:
    secureTransport: false
    useAutoTLS: false    # only in Bitnami's layout
    # enableAuthentication: true   # required with TLS
    existingSecret: ""   # by default, that of the client port
    commonName: ""       # the only one that the peer port accepts; by default, NAME-member
    # certFilename: tls.crt
    # certKeyFilename: tls.key
    # caFilename: ca.crt

autoCompactionMode: ""          # periodic, the default, or revision
# autoCompactionRetention: 1h   # a duration or a number of revisions; 0 keeps all history
logLevel: ""

# Further variables of the server. extraEnvVars overrides the other two, and all three override the values above.
# The pods refuse a configuration file, a separate WAL directory, discovery and --force-new-cluster.
extraEnvVars: []
extraEnvVarsCM: ""
extraEnvVarsSecret: ""

# The peer port cannot change after the installation. The probes use the port of the metrics.
containerPorts:
  client: 2379
  peer: 2380
  # metrics: 2381

# The service NAME-client leads to the pods that are ready. The pods have their own names under the service NAME.
service:
  enabled: true
  type: ClusterIP
  clusterIP: ""
  ports:
    client: 2379
    # metrics: 2381
  nodePorts:
    client: ""
    metrics: ""
  clientPortNameOverride: ""
  peerPortNameOverride: ""
  metricsPortNameOverride: ""
  extraPorts: []
  loadBalancerIP: ""
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  externalIPs: []
  externalTrafficPolicy: ""
  sessionAffinity: ""
  sessionAffinityConfig: {}
  annotations: {}
  headless:
    annotations: {}

# Opens the peer port only to the members, and the port of the metrics only with metrics.enabled.
networkPolicy:
  # enabled: true      # by default, the value of auth.rbac.create
  # With false, a client needs the label NAME-client=true, or must match the two values below.
  allowExternal: true
  ingressNSMatchLabels: {}
  ingressNSPodMatchLabels: {}
  extraIngress: []
  # true allows all connections of the pods. false allows the members, DNS, the API server's usual ports and extraEgress.
  # allowExternalEgress:   # by default, the policy leaves them to other policies
  extraEgress: []

# Kubernetes cannot change these values after the installation.
persistence:
  enabled: true        # required
  storageClass: ""     # "-" selects no class
  accessModes: [ReadWriteOnce]
  size: 8Gi
  selector: {}
  labels: {}
  annotations: {}
extraVolumeClaimTemplates: []

persistentVolumeClaimRetentionPolicy:
  enabled: false
  whenDeleted: Retain  # after Delete, delete the ConfigMap NAME-cluster before the next installation

# Gives the volume to the server's user, for storage that ignores fsGroup. The image needs chown, and runs as root.
volumePermissions:
  enabled: false
  image:
    registry: docker.io
    # repository: library/busybox
    # tag: "1.37"
    digest: ""
    pullPolicy: ""
    pullSecrets: []
  resourcesPreset: nano
  resources: {}

# A new cluster begins with the data and the users of this snapshot. An existing cluster ignores it. All pods mount the claim.
startFromSnapshot:
  enabled: false
  existingClaim: ""    # by default, that of disasterRecovery
  snapshotFilename: ""

# The leader saves snapshots in /backups/NAME, on a volume that all pods share. Nothing is restored automatically.
disasterRecovery:
  enabled: false
  cronjob:
    # An interval such as 6h, a time of day in UTC such as "02:30", or one of these in cron's notation.
    schedule: 30m
    # snapshotHistoryLimit: 7
  pvc:
    existingClaim: ""
    subPath: ""
    # storageClassName: ""   # must offer ReadWriteMany
    # size: 16Gi

# The continuous archive. In a pod, `cairnctl backup` replays it on the volume, which needs room for another copy of
# the database.
archive:
  url: ""              # s3://BUCKET/PREFIX, or file:///PATH on a shared volume
  # A secret with the entry "key", which is the key file. It is mounted at /archive.
  existingSecret: ""
  # The source of the credentials for S3. The default is the entry "credentials" of that secret.
  credentials: file:/archive/credentials
  retention: ""

metrics:
  # Declares the port, and adds the annotations prometheus.io/scrape and prometheus.io/port, which podAnnotations overrides.
  enabled: false
  podAnnotations: {}
  useSeparateEndpoint: false   # adds the port to the services
  # These two objects need the Prometheus operator.
  podMonitor:
    enabled: false
    # namespace: ""
    additionalLabels: {}
    # interval: 30s
    scrapeTimeout: ""
    relabelings: []
  # Cairn's alerts for the pods that podMonitor finds, followed by `rules`.
  prometheusRule:
    enabled: false
    namespace: ""
    additionalLabels: {}
    rules: []

# Set at most one of the limits. Without either, one pod may be unavailable.
pdb:
  # create: true
  # minAvailable: ""
  maxUnavailable: ""

# The longest time for which a departing pod keeps serving while the quorum needs it.
terminationGracePeriodSeconds: 600
updateStrategy: {}

# These take any of Kubernetes' timings. The first start of a pod may take an hour.
livenessProbe: {enabled: true, timeoutSeconds: 15, failureThreshold: 8, terminationGracePeriodSeconds: 30}
readinessProbe: {enabled: true, timeoutSeconds: 15}

serviceAccount:
  create: true
  name: ""             # by default, NAME
  automountServiceAccountToken: true   # for other pods with this account
  labels: {}
  annotations: {}

# These take any of Kubernetes' fields. An ID that is null is left to the platform, as all IDs are on OpenShift.
podSecurityContext:
  enabled: true
  # fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
containerSecurityContext:
  enabled: true
  # runAsUser: 1000
  # runAsGroup: 1000
  runAsNonRoot: true
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}

resources: {}                   # of the server's container
# resourcesPreset: none         # applies without `resources`; layouts.yaml has the presets
syncResources: {}               # of the container that maintains the membership
podLabels: {}
podAnnotations: {}
# podAntiAffinityPreset: hard   # hard gives each pod its own node, soft prefers that, and "" does neither
podAffinityPreset: ""
nodeAffinityPreset: {type: "", key: "", values: []}
affinity: {}                    # replaces the presets
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
schedulerName: ""
runtimeClassName: ""
hostAliases: []
shareProcessNamespace: false
extraVolumes: []
extraVolumeMounts: []
initContainers: []
sidecars: []
extraDeploy: []                 # further objects
