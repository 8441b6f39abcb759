# What differs between a release of this chart and one that was taken over from Bitnami's chart.
cairn:
  suffix: cairn              # of NAME
  container: cairn
  memberService: ""          # the suffixes of further names
  clientService: -client
  backupClaim: -backups
  volume: /data
  dataDir: /data/cairn
  tokenDir: /tls/token
  values:
    replicaCount: 3
    auth:
      rbac: {create: true}
      client: {certFilename: tls.crt, certKeyFilename: tls.key, caFilename: ca.crt}
      peer: {certFilename: tls.crt, certKeyFilename: tls.key, caFilename: ca.crt, enableAuthentication: true}
    autoCompactionRetention: 1h
    containerPorts: {metrics: 2381}
    service: {ports: {metrics: 2381}}
    networkPolicy: {enabled: null, allowExternalEgress: null}
    disasterRecovery: {cronjob: {snapshotHistoryLimit: 7}, pvc: {storageClassName: "", size: 16Gi}}
    metrics: {podMonitor: {namespace: "", interval: 30s}}
    pdb: {create: true, minAvailable: ""}
    volumePermissions: {image: {repository: library/busybox, tag: "1.37"}}
    podSecurityContext: {fsGroup: 1000}
    containerSecurityContext: {runAsUser: 1000, runAsGroup: 1000}
    resourcesPreset: none
    podAntiAffinityPreset: hard

# The defaults are those of version 12 of Bitnami's chart.
bitnami:
  suffix: etcd
  container: etcd
  memberService: -headless
  clientService: ""
  backupClaim: -snapshotter
  volume: /bitnami/etcd
  dataDir: /bitnami/etcd/data
  tokenDir: /opt/bitnami/etcd/certs/token
  variables: {MY_POD_NAME: metadata.name, MY_POD_IP: status.podIP}   # for references in extraEnvVars
  values:
    replicaCount: 1
    auth:
      rbac: {create: true}
      client: {certFilename: cert.pem, certKeyFilename: key.pem, caFilename: ""}
      peer: {certFilename: cert.pem, certKeyFilename: key.pem, caFilename: "", enableAuthentication: false}
    autoCompactionRetention: ""
    containerPorts: {metrics: 9090}
    service: {ports: {metrics: 9090}}
    networkPolicy: {enabled: true, allowExternalEgress: true}
    disasterRecovery: {cronjob: {snapshotHistoryLimit: 1}, pvc: {storageClassName: nfs, size: 2Gi}}
    metrics: {podMonitor: {namespace: monitoring, interval: 30s}}
    pdb: {create: true, minAvailable: 51%}
    volumePermissions: {image: {repository: bitnami/os-shell, tag: 12-debian-12-r50}}
    podSecurityContext: {fsGroup: 1001}
    containerSecurityContext: {runAsUser: 1001, runAsGroup: 1001}
    resourcesPreset: micro
    podAntiAffinityPreset: soft

presets:
  none: {}
  nano: {requests: {cpu: 100m, memory: 128Mi}, limits: {cpu: 150m, memory: 192Mi}}
  micro: {requests: {cpu: 250m, memory: 256Mi}, limits: {cpu: 375m, memory: 384Mi}}
  small: {requests: {cpu: 500m, memory: 512Mi}, limits: {cpu: 750m, memory: 768Mi}}
  medium: {requests: {cpu: 500m, memory: 1Gi}, limits: {cpu: 750m, memory: 1536Mi}}
  large: {requests: {cpu: "1", memory: 2Gi}, limits: {cpu: 1500m, memory: 3Gi}}
  xlarge: {requests: {cpu: "1", memory: 3Gi}, limits: {cpu: "3", memory: 6Gi}}
  2xlarge: {requests: {cpu: "1", memory: 3Gi}, limits: {cpu: "6", memory: 12Gi}}
