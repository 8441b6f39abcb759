# Copied from server/packaging/chart/values.yaml by server/packaging/build-manifests.
layout: ""
revertImage: ""
nameOverride: ""
fullnameOverride: ""
namespaceOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}
global: {}
image:
  registry: ""
  repository: cairn
  tag: ""
  digest: ""
  pullPolicy: ""
  pullSecrets: []
auth:
  rbac:
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
  token:
    enabled: true
    type: ""
    privateKey:
      existingSecret: ""
      filename: jwt-token.pem
    signMethod: RS256
    ttl: 10m
  client:
    secureTransport: false
    useAutoTLS: false
    enableAuthentication: false
    existingSecret: ""
    rootSecret: ""
  peer:
    secureTransport: false
    useAutoTLS: false
    existingSecret: ""
    commonName: ""
autoCompactionMode: ""
logLevel: ""
extraEnvVars: []
extraEnvVarsCM: ""
extraEnvVarsSecret: ""
containerPorts:
  client: 2379
  peer: 2380
service:
  enabled: true
  type: ClusterIP
  clusterIP: ""
  ports:
    client: 2379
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
networkPolicy:
  allowExternal: true
  ingressNSMatchLabels: {}
  ingressNSPodMatchLabels: {}
  extraIngress: []
  extraEgress: []
persistence:
  enabled: true
  storageClass: ""
  accessModes: [ReadWriteOnce]
  size: 8Gi
  selector: {}
  labels: {}
  annotations: {}
extraVolumeClaimTemplates: []
persistentVolumeClaimRetentionPolicy:
  enabled: false
  whenDeleted: Retain
volumePermissions:
  enabled: false
  image:
    registry: docker.io
    digest: ""
    pullPolicy: ""
    pullSecrets: []
  resourcesPreset: nano
  resources: {}
startFromSnapshot:
  enabled: false
  existingClaim: ""
  snapshotFilename: ""
disasterRecovery:
  enabled: false
  cronjob:
    schedule: 30m
  pvc:
    existingClaim: ""
    subPath: ""
archive:
  url: ""
  existingSecret: ""
  credentials: file:/archive/credentials
  retention: ""
metrics:
  enabled: false
  podAnnotations: {}
  useSeparateEndpoint: false
  podMonitor:
    enabled: false
    additionalLabels: {}
    scrapeTimeout: ""
    relabelings: []
  prometheusRule:
    enabled: false
    namespace: ""
    additionalLabels: {}
    rules: []
pdb:
  maxUnavailable: ""
terminationGracePeriodSeconds: 600
updateStrategy: {}
livenessProbe: {enabled: true, timeoutSeconds: 15, failureThreshold: 8, terminationGracePeriodSeconds: 30}
readinessProbe: {enabled: true, timeoutSeconds: 15}
serviceAccount:
  create: true
  name: ""
  automountServiceAccountToken: true
  labels: {}
  annotations: {}
podSecurityContext:
  enabled: true
  fsGroupChangePolicy: OnRootMismatch
containerSecurityContext:
  enabled: true
  runAsNonRoot: true
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
resources: {}
syncResources: {}
podLabels: {}
podAnnotations: {}
podAffinityPreset: ""
nodeAffinityPreset: {type: "", key: "", values: []}
affinity: {}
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
extraDeploy: []
