# `api`, `controller`, `gateway`, `relay`, `slack` and `worker` all accept resources, nodeSelector, tolerations, affinity,
# topologySpread, priorityClassName, podAnnotations, podLabels, env, envFrom, initContainers, volumes and volumeMounts.
# `env` maps a name to a value or to {valueFrom: …}. An init container with `restartPolicy: Always` is a sidecar.

nameOverride: ""
# A pool's StatefulSet is named FULLNAME-worker-POOL, which must not exceed 52 characters.
fullnameOverride: ""

image:
  repository: oah
  tag: "" # defaults to the chart's appVersion
  digest: "" # sha256:…; overrides the tag
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Environment variables for every process; see docs/reference/settings.md. Unless you set them, the chart adds
# OAH_HOMES_MODE=archived and, without sharedStorage, OAH_BLOBS_URL=database://. For production, set OAH_BLOBS_URL to
# s3://BUCKET/PREFIX; see docs/how-to/storage.md.
config:
  OAH_LEASE_SECONDS: "30"
  OAH_STALE_RUN_RECOVERY_STRATEGY: requeue_running
  OAH_LOG_FORMAT: json

# Name an existing Secret that holds OAH_DATABASE_URL, OAH_REDIS_URL, OAH_SECRETS_KEY (which encrypts stored secrets) and
# any S3 credentials. Values given here instead, with the last two under `extra`, are also stored in the Helm release.
secret:
  existing: ""
  databaseUrl: ""
  redisUrl: ""
  extra: {}

# NOT FOR PRODUCTION: start one PostgreSQL and one Valkey without backups, replicas or TLS, and generate the Secret.
# Uninstalling the release deletes their data.
evaluation:
  enabled: false
  postgresImage: postgres:17
  valkeyImage: valkey/valkey:8
  size: 8Gi
  storageClass: ""

# Give workers the profile in files/seccomp.json, which Codex's sandbox and allowed hosts need.
seccomp:
  enabled: false
  install: true # a DaemonSet copies it to each node as seccomp/oah/worker-v1.json
  namespace: "" # of the DaemonSet, which needs the Pod Security level `privileged`; defaults to the release's
  kubeletDirectory: /var/lib/kubelet

# Run `oah db upgrade` before an upgrade, so that a failed migration replaces no pod.
migration:
  enabled: true
  backoffLimit: 3
  deadlineSeconds: 3600
  # As for the API: nodeSelector, tolerations, affinity, priorityClassName, podAnnotations, podLabels, env, envFrom,
  # initContainers, volumes and volumeMounts.

# A ReadWriteMany volume for recordings, long outputs, session archives and shared homes.
sharedStorage:
  enabled: false
  existingClaim: ""
  storageClass: ""
  size: 50Gi

# Run as user and group 10001. Turn this off where the cluster assigns the IDs, as OpenShift does.
fixedUserIds: true

# The address of every listener. On an IPv6 or dual-stack cluster, use "::", which accepts both families.
listenAddress: 0.0.0.0

serviceAccount:
  annotations: {} # applied to all service accounts

api:
  enabled: true
  replicas: 2
  terminationGraceSeconds: 30
  service: {type: ClusterIP, port: 8787, annotations: {}}
  ingress:
    enabled: false
    className: ""
    annotations: {} # raise the proxy's read timeout for event streams and terminals
    hosts: [] # {host: oah.example.com, path: /}
    tls: []
  # Single sign-on, which an issuer turns on. See docs/how-to/sign-in.md.
  oidc:
    issuer: ""
    clientId: ""
    existingSecret: "" # a Secret with the key OAH_OIDC__CLIENT_SECRET; only the API gets it
    consoleUrl: "" # such as https://oah.example.com; status comments also link to it
    access: [] # {group: developers, workspace: shop, scope: run}, or email in place of group
    lifetimeHours: 12
  autoscaling: {enabled: false, minimum: 2, maximum: 6, cpuPercent: 70}
  pdb: {enabled: true, maxUnavailable: 1}
  resources: {requests: {cpu: 250m, memory: 256Mi}, limits: {memory: 1Gi}}
  topologySpread: true
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  env: {}
  envFrom: []
  initContainers: []
  volumes: []
  volumeMounts: []

controller:
  enabled: true
  replicas: 2 # one leads, the others stand by
  election: redis # or kubernetes, which uses a Lease
  terminationGraceSeconds: 30
  # Timing for pools with `scaling.by: controller`. Pods start slowly, so a pool shrinks only to the largest size needed
  # in the last `downWindow` polls (5 minutes). See docs/reference/scaling.md.
  scaling:
    everySeconds: 5
    upWindow: 2
    downWindow: 60
    upCooldownSeconds: 15
    downCooldownSeconds: 120
  pdb: {enabled: true, maxUnavailable: 1}
  resources: {requests: {cpu: 100m, memory: 192Mi}, limits: {memory: 512Mi}}
  topologySpread: true
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  env: {}
  envFrom: []
  initContainers: []
  volumes: []
  volumeMounts: []

gateway:
  enabled: true
  replicas: 2
  terminationGraceSeconds: 30
  service: {type: ClusterIP, port: 4222, annotations: {}}
  pdb: {enabled: true, maxUnavailable: 1}
  resources: {requests: {cpu: 100m, memory: 192Mi}, limits: {memory: 1Gi}}
  topologySpread: true
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  env: {}
  envFrom: []
  initContainers: []
  volumes: []
  volumeMounts: []

# The event bus relay. It uses the dispatch Redis unless `env` or `envFrom` sets OAH_BUS__URL.
relay:
  enabled: false
  replicas: 2
  terminationGraceSeconds: 30
  pdb: {enabled: true, maxUnavailable: 1}
  resources: {requests: {cpu: 100m, memory: 192Mi}, limits: {memory: 1Gi}}
  topologySpread: true
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  env: {}
  envFrom: []
  initContainers: []
  volumes: []
  volumeMounts: []

# The Slack bridge; see docs/how-to/slack.md. It always has one replica.
slack:
  enabled: false
  secret: "" # an existing Secret with OAH_API_KEY, OAH_SLACK__BOT_TOKEN and OAH_SLACK__APP_TOKEN
  args: [] # the options of `oah slack run`, such as [--channel, C0123=shop]
  terminationGraceSeconds: 30
  resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 512Mi}}
  topologySpread: false
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  env: {}
  envFrom: []
  initContainers: []
  volumes: []
  volumeMounts: []

# Defaults for every pool.
worker:
  # One pod per session; see docs/how-to/single-use-pools.md. It implies a Deployment with one slot and no persistence,
  # which the controller scales.
  singleUse: false
  kind: StatefulSet # or Deployment, which has no persistent volume and recovers from a crash only after a lease period
  replicas: 2 # ignored unless scaling.by is none
  slots: 8
  slotsMin: null # if set, slots open on demand between this and `slots`
  # Time for runs to finish when a pod stops, after which drainThen applies. The pod's grace period is 30 s longer.
  drainGraceSeconds: null # 60, or 4 hours with singleUse
  # The disk that a pod without a persistent volume requests and may use, such as 20Gi. It includes /tmp and sidecars.
  diskSize: ""
  drainThen: requeue # or fail, or wait until the pod is killed
  image: {} # overrides parts of `image`, for example {repository: oah-agents}
  # Pass the Pod Security level `restricted`. Worker and agents then share uid 10001, and agentUid is ignored.
  restricted: false
  # With seccomp.enabled, hide sessions' processes from each other. The pod gets a user namespace and an unmasked /proc.
  userNamespace: false
  podSecurityContext: {} # merged over the defaults
  securityContext: {} # merged over the worker container's defaults
  runtimeClassName: "" # for example gvisor or kata
  egress: [] # NetworkPolicy egress rules that replace networkPolicy.workerEgress; needs networkPolicy.enabled
  agentUid: 10002
  agentGid: 10002
  persistence:
    enabled: true # StatefulSets only
    size: 20Gi
    storageClass: ""
    whenScaled: Retain # or Delete; archived sessions do not need the volume
    whenDeleted: Retain
  # Scale on queued plus running runs. `controller` drains workers before removing them. With `keda` or `hpa`,
  # Kubernetes may stop a busy worker. `none` uses `replicas`.
  scaling:
    by: none
    minimum: 1 # controller and keda allow 0
    maximum: 10
    spares: 1 # singleUse: fresh pods that wait for a session
    perWorker: null # runs per worker; defaults to `slots`
    targetWaitSeconds: null # controller: target for the 95th percentile of queue time
    drainSeconds: null # controller: time limit for draining a worker; null means none
    drainThen: wait # controller: action after drainSeconds (wait, requeue or fail)
    tokenSecret: oah-keda # keda: a Secret whose key `token` is an API key of scope `operate`
    metric: oah_pool_load # hpa: the external metric that your metrics adapter serves
  # The grace period already protects runs. A budget would keep a spot node's notice from all but one of its workers.
  pdb: {enabled: false, maxUnavailable: 1}
  resources: {requests: {cpu: "1", memory: 1Gi}, limits: {memory: 8Gi}}
  topologySpread: true
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  env: {}
  envFrom: []
  initContainers: []
  volumes: []
  volumeMounts: []

# One workload per pool. A pool can override any `worker` value, for example `gpu: {slots: 2}`.
pools:
  default: {}

networkPolicy:
  enabled: false
  monitoringNamespace: monitoring
  # Replaces the workers' egress rules. The default allows everything except the cloud metadata service.
  workerEgress: []

metrics:
  # trimSingleUse drops the series of single-use pods that no shipped alert or dashboard reads.
  serviceMonitor: {enabled: false, interval: 15s, labels: {}, trimSingleUse: false}
  # The alerts of deploy/prometheus/rules.yml. runbookUrl is the address of your copy of docs/how-to/runbooks.md.
  # grafanaUrl is the address of the Grafana to whose panels they link.
  rules: {enabled: false, labels: {}, runbookUrl: "", grafanaUrl: ""}
  dashboards: {enabled: false, labels: {grafana_dashboard: "1"}} # ConfigMaps for Grafana's sidecar
