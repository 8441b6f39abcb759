# How the chart checks values. Each value must have the type of its default, unless a rule here says otherwise.

# These values have no effect, because Cairn does that anyway or has no use for it.
ignored:
- enabled                               # the condition of a parent chart
- common
- kubeVersion
- auth.rbac.enabled                     # an earlier name of auth.rbac.create, which is read as that
- auth.rbac.allowNoneAuthentication
- usePasswordFiles
- initialClusterState                   # the pods manage their membership
- initialClusterToken
- removeMemberOnContainerTermination
- preUpgradeJob
- startupProbe                          # the chart's own allows an hour
- diagnosticMode                        # refused if it is enabled
- maxProcs
- defrag                                # the members defragment themselves
- persistence.accessMode
- service.ports.peer                    # the members use the headless service
- service.nodePorts.peer
- service.nodePorts.peerPort
- service.peerPort
- metrics.podMonitor.scheme             # the port of the metrics has no TLS
- metrics.podMonitor.tlsConfig
- disasterRecovery.cronjob.historyLimit # the leader saves the snapshots, so there is no job
- disasterRecovery.cronjob.snapshotsDir
- disasterRecovery.cronjob.podAnnotations
- disasterRecovery.cronjob.podLabels
- disasterRecovery.cronjob.podSecurityContext
- disasterRecovery.cronjob.containerSecurityContext
- disasterRecovery.cronjob.resources
- disasterRecovery.cronjob.resourcesPreset
- disasterRecovery.cronjob.nodeSelector
- disasterRecovery.cronjob.tolerations
- disasterRecovery.cronjob.serviceAccountName

# These values are refused unless they equal `only`, or are empty if there is no such key.
fixed:
  automountServiceAccountToken: {only: true, why: the pods read their StatefulSet and record their cluster}
  podManagementPolicy: {only: Parallel, why: no member is ready without a quorum}
  persistence.enabled: {only: true, why: a member cannot restart without its data}
  persistentVolumeClaimRetentionPolicy.whenScaled: {only: Retain, why: the quorum may need the data of a departed pod}
  service.port: {only: 2379, why: its name is service.ports.client}
  service.nodePorts.clientPort: {why: its name is service.nodePorts.client}
  securityContext: {why: its parts are podSecurityContext and containerSecurityContext}
  image.debug: {why: logLevel=debug does that}
  command: {why: the pods manage their membership}
  args: {why: the settings belong in extraEnvVars}
  configuration: {why: the settings belong in extraEnvVars}
  existingConfigmap: {why: the settings belong in extraEnvVarsCM as variables}
  lifecycleHooks: {why: the chart's own hook protects the quorum}
  customLivenessProbe: {why: the image has no shell; livenessProbe takes the timings}
  customReadinessProbe: {why: the image has no shell; readinessProbe takes the timings}
  customStartupProbe: {why: the image has no shell}
  disasterRecovery.cronjob.command: {why: the leader saves the snapshots; ETCD_BACKUP_COMMAND can process them}

# These maps take any key.
open: [livenessProbe, readinessProbe, podSecurityContext, containerSecurityContext]

# These values are never evaluated as templates.
literal: [auth.rbac.rootPassword]

# These values are strings or numbers that match a pattern.
patterns:
  image.repository: {match: '.+', about: a name}
  image.digest: {match: '(sha256:[0-9a-f]{64})?', about: a digest}
  image.pullPolicy: {match: '|Always|IfNotPresent|Never', about: 'Always, IfNotPresent or Never'}
  clusterDomain: {match: '[a-z0-9]([a-z0-9.-]*[a-z0-9])?', about: a domain such as cluster.local}
  auth.client.certFilename: &file {match: '[\w.-]+', about: the name of a secret's entry}
  auth.client.certKeyFilename: *file
  auth.peer.certFilename: *file
  auth.peer.certKeyFilename: *file
  auth.token.type: {match: '|simple|jwt', about: simple or jwt}
  auth.token.ttl: &duration {match: '(([0-9]+(\.[0-9]+)?(ms|s|m|h))+)?', about: a duration such as 90s or 24h}
  archive.retention: *duration
  metrics.podMonitor.interval: *duration
  metrics.podMonitor.scrapeTimeout: *duration
  autoCompactionMode: {match: '|periodic|revision', about: periodic or revision}
  autoCompactionRetention: {match: '[0-9]*|([0-9]+(\.[0-9]+)?(ms|s|m|h))+', about: a duration such as 24h or a number}
  logLevel: {match: '|debug|info|warn|error|panic|fatal', about: 'debug, info, warn, error, panic or fatal'}
  persistence.size: &size {match: '[0-9]+(\.[0-9]+)?([KMGTP]i|[kMGTP])?', about: a size such as 8Gi}
  disasterRecovery.pvc.size: *size
  disasterRecovery.cronjob.snapshotHistoryLimit: {match: '[1-9][0-9]*', about: at least 1}
  archive.url: {match: '(s3://.+|file:///.+)?', about: 's3://BUCKET/PREFIX or file:///PATH'}
  archive.credentials:
    match: 'env|file:.+|web-identity|container|instance-metadata'
    about: 'env, file:PATH, web-identity, container or instance-metadata'
  pdb.minAvailable: &pods {match: '([0-9]+%?)?', about: a number or a percentage}
  pdb.maxUnavailable: *pods
  service.nodePorts.client: &number {match: '[0-9]*', about: a number}
  service.nodePorts.metrics: *number
  terminationGracePeriodSeconds: *number
  resourcesPreset: &preset {match: 'none|nano|micro|small|medium|2?xlarge|large', about: a preset in layouts.yaml}
  volumePermissions.resourcesPreset: *preset
  podAntiAffinityPreset: &strength {match: '|soft|hard', about: 'hard, soft or ""'}
  podAffinityPreset: *strength
  nodeAffinityPreset.type: *strength
