# The values of Cairn's chart; see "StatefulSet" in the manual. A value that Bitnami's etcd chart has too keeps its name.
# Any value that is not listed here is an error. Values are plain text, and are not evaluated as templates.

# The objects are named RELEASE-cairn, or RELEASE if that contains "cairn". The comments below call that name NAME.
nameOverride: ""       # replaces "cairn"
fullnameOverride: ""   # replaces NAME
commonLabels: {}
commonAnnotations: {}

# The chart also reads imageRegistry, imagePullSecrets, storageClass and defaultStorageClass here.
global: {}

image:
  registry: ""
  repository: cairn
  tag: ""              # by default, the chart's version
  digest: ""           # replaces the tag
  pullPolicy: ""
  pullSecrets: []

replicaCount: 3

auth:
  rbac:
    # Creates the user root and enables authentication, before a pod is ready. This needs a password or client certificates.
    # Turning it off later leaves authentication enabled.
    create: true
    # The pods log in with this password, also without `create`. A new value does not change the password in the cluster.
    # A pod with a wrong password serves, but does not become ready.
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
  # Turn on TLS for both clients and peers or for neither, before the first start.
  client:
    secureTransport: false
    # Requires a certificate from each client. The pods use the one in rootSecret, whose common name must be root.
    enableAuthentication: false
    existingSecret: ""   # by default, NAME-member
    rootSecret: ""       # by default, NAME-root
    certFilename: tls.crt
    certKeyFilename: tls.key
    caFilename: ca.crt
  peer:
    secureTransport: false
    enableAuthentication: true   # required with TLS
    existingSecret: ""           # by default, that of the client port
    commonName: ""               # the only one that the peer port accepts; by default, NAME-member
    certFilename: tls.crt
    certKeyFilename: tls.key
    caFilename: ca.crt

autoCompactionMode: ""        # periodic, the default, or revision
autoCompactionRetention: 1h   # a duration or a number of revisions; 0 keeps all history
logLevel: ""

# Further variables of the server. extraEnvVars overrides the other two, and all three override the values above.
# The pods refuse a configuration file, a separate WAL directory, discovery and --force-new-cluster.
extraEnvVars: []
extraEnvVarsCM: ""
extraEnvVarsSecret: ""
extraVolumes: []
extraVolumeMounts: []

# Kubernetes cannot change these values after the installation.
persistence:
  enabled: true        # required
  storageClass: ""     # "-" selects no class
  accessModes: [ReadWriteOnce]
  size: 8Gi
  annotations: {}

# The leader saves snapshots in /backups/NAME, on a volume that all pods share. Nothing is restored automatically.
disasterRecovery:
  enabled: false
  cronjob:
    # An interval such as 6h, a time of day in UTC such as "02:30", or one of these in cron's notation.
    schedule: 30m
    snapshotHistoryLimit: 7
  pvc:
    existingClaim: ""
    storageClassName: ""   # must offer ReadWriteMany
    size: 16Gi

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
  # Declares the port 2381, and adds the annotations prometheus.io/scrape and prometheus.io/port.
  enabled: false
  # These two objects need the Prometheus operator.
  podMonitor:
    enabled: false
    namespace: ""
    additionalLabels: {}
    interval: 30s
    scrapeTimeout: ""
  # Cairn's alerts for the pods that podMonitor finds, followed by `rules`.
  prometheusRule:
    enabled: false
    namespace: ""
    additionalLabels: {}
    rules: []

# Set at most one of the limits. Without either, one pod may be unavailable.
pdb:
  create: true
  minAvailable: ""
  maxUnavailable: ""

serviceAccount:
  annotations: {}

# An ID that is null is left to the platform.
podSecurityContext:
  fsGroup: 1000
containerSecurityContext:
  runAsUser: 1000
  runAsGroup: 1000

resources: {}          # of the server's container
syncResources: {}      # of the container that maintains the membership
podLabels: {}
podAnnotations: {}
podAntiAffinityPreset: hard   # hard gives each pod its own node, soft prefers that, and "" does neither
affinity: {}                  # replaces the preset
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
