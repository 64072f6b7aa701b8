image:
  # Build deploy/docker/Dockerfile and push it to your registry.
  repository: tidegate
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

lake:
  # An object store location, such as s3://bucket/tables.
  url: ""
  # Without a URL, the lake is a ReadWriteMany volume: this claim, or one that the chart creates and never deletes.
  existingClaim: ""
  storageClass: ""
  size: 100Gi

# TLS and authentication are always on. deploy/credentials creates the files for both secrets.
tls:
  # A secret with tls.crt, tls.key and ca.crt.
  secret: tidegate-credentials
auth:
  # A secret with tokens.yaml.
  secret: tidegate-credentials
  # Or list hashed tokens here, as {name, sha256, roles}, and the chart creates that secret.
  tokens: []

# More node settings, such as memory, sources, stores or auth.oidc. See docs/reference/settings.md.
config: {}

# Object store and Kafka credentials, for example envFrom: [{secretRef: {name: lake-credentials}}].
env: []
envFrom: []
extraVolumes: []
extraVolumeMounts: []

meta:
  replicas: 3
  # Pods with a lower ordinal keep their release during an upgrade. 0 replaces all, one at a time.
  partition: 0
  # Omits the hook that rejects an upgrade or rollback if it would take the quorum.
  skipQuorumCheck: false
  # Holds the Raft log, uploads and spill files.
  storage: {size: 50Gi, storageClass: ""}
  resources:
    requests: {cpu: "1", memory: 4Gi}
    limits: {memory: 4Gi}
  nodeSelector: {}
  tolerations: []
  # Defaults to preferring one pod per host.
  affinity: {}

# The compute nodes, which run large statements, views, pipelines and the parts of large batches.
worker:
  # With 0, the metadata nodes also do their job. With 1, batches can fail while it restarts.
  replicas: 2
  # Omits replicas from the StatefulSet, so that an upgrade does not override your autoscaler.
  autoscaled: false
  partition: 0
  # {whenScaled: Delete} deletes a worker's volume after a scale-down. An erasure cannot clean an unused volume.
  persistentVolumeClaimRetentionPolicy: {}
  # Holds a copy of the Raft log, cached data files and spill files.
  storage: {size: 50Gi, storageClass: ""}
  resources:
    requests: {cpu: "2", memory: 4Gi}
    limits: {memory: 4Gi}
  nodeSelector: {}
  tolerations: []
  affinity: {}

service:
  type: ClusterIP
  annotations: {}
serviceAccount:
  # For workload identity.
  annotations: {}
podAnnotations: {}
podLabels: {}
clusterDomain: cluster.local
