{{- define "oah.workerPod" }}
{{- $root := .root }}
{{- $of := .of }}
{{- $images := list $root.Values.image $root.Values.worker.image (get $root.Values.pools .pool | default dict).image }}
{{- $image := include "oah.imageOf" (dict "root" $root "layers" $images) }}
{{- $pullPolicy := default $root.Values.image.pullPolicy ($of.image).pullPolicy }}
{{- $security := include "oah.workerSecurity" . | fromYaml }}
{{- if ($root.Values.seccomp).enabled }}
{{- $_ := set $security.container "seccompProfile" (dict "type" "Localhost" "localhostProfile" "oah/worker-v1.json") }}
{{- end }}
{{- /* A pool's own profile replaces the default instead of being merged with it. */}}
{{- if or ($of.securityContext).seccompProfile ($of.podSecurityContext).seccompProfile }}
{{- $_ := unset $security.container "seccompProfile" }}
{{- end }}
{{- if $of.userNamespace }}
{{- if $of.restricted }}
{{- fail "userNamespace needs an unmasked /proc, which the Pod Security level restricted never admits; turn off one of userNamespace and restricted" }}
{{- end }}
{{- /* The kernel lets a sandbox mount its own /proc only if no part of the container's is masked. */}}
{{- $_ := set $security.container "procMount" "Unmasked" }}
{{- end }}
{{- $ownsBlobs := and $root.Values.sharedStorage.enabled (not $of.restricted) }}
{{- /* Such a pod may lack a sandbox, so it must not mount the homes of other pools' sessions. */}}
{{- $onlyBlobs := and $ownsBlobs $of.singleUse }}
# Agents run untrusted code, so the pod must keep the default of no Kubernetes API token.
serviceAccountName: {{ include "oah.fullname" $root }}-worker
terminationGracePeriodSeconds: {{ add $of.drainGraceSeconds 30 }}
securityContext: {{ mergeOverwrite $security.pod (default dict $of.podSecurityContext) | toJson }}
{{- if $of.userNamespace }}
hostUsers: false
{{- end }}
{{- with $of.runtimeClassName }}
runtimeClassName: {{ . | quote }}
{{- end }}
{{- if $ownsBlobs }}
initContainers:
  # The root worker hands new blobs to the directory's owner, which must be the user of the API and controller.
  - name: own-blobs
    image: {{ $image }}
    imagePullPolicy: {{ $pullPolicy }}
    args:
      - sh
      - -c
      - >-
        mkdir -p -m 700 /shared/blobs; [ "$(stat -c %u /shared/blobs)" = 10001 ] ||
        chown -hR 10001 /shared/blobs || echo "this volume does not allow chown; see docs/how-to/storage.md"
    securityContext:
      runAsUser: 0
      allowPrivilegeEscalation: false
      capabilities: {drop: [ALL], add: [CHOWN, DAC_OVERRIDE]}
    resources: {requests: {cpu: 50m, memory: 32Mi}, limits: {memory: 256Mi}}
    volumeMounts: [{name: shared, mountPath: /shared}]
{{- end }}
container:
  image: {{ $image }}
  imagePullPolicy: {{ $pullPolicy }}
  args: [oah-worker]
  env:
    - {name: OAH_WORKER__NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    - {name: OAH_WORKER__ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    - {name: OAH_WORKER__HOST, value: {{ include "oah.listenAddress" . }}}
    - {name: OAH_WORKER__POOL, value: {{ .pool | quote }}}
    - {name: OAH_WORKER__SLOTS, value: {{ include "oah.text" $of.slots | quote }}}
    {{- with $of.slotsMin }}
    - {name: OAH_WORKER__SLOTS_MIN, value: {{ include "oah.text" . | quote }}}
    {{- end }}
    - {name: OAH_WORKER__DRAIN_GRACE_SECONDS, value: {{ include "oah.text" $of.drainGraceSeconds | quote }}}
    - {name: OAH_WORKER__DRAIN_THEN, value: {{ $of.drainThen }}}
    {{- if not $of.restricted }}
    - {name: OAH_WORKER__AGENT_UID, value: {{ include "oah.text" $of.agentUid | quote }}}
    - {name: OAH_WORKER__AGENT_GID, value: {{ include "oah.text" $of.agentGid | quote }}}
    {{- end }}
    {{- $own := merge (dict) $of.env $root.Values.config }}
    {{- if not (or .keeps (hasKey $own "OAH_WORKER__DISK_BYTES")) }}
    # Without a limit, this is the node's allocatable storage.
    - {name: OAH_WORKER__DISK_BYTES, valueFrom: {resourceFieldRef: {resource: limits.ephemeral-storage, divisor: "1"}}}
    {{- end }}
    {{- if $of.singleUse }}
    - {name: OAH_WORKER__SINGLE_USE, value: "true"}
    {{- if not (hasKey $own "OAH_WORKER__WARM_IDLE_SECONDS") }}
    - {name: OAH_WORKER__WARM_IDLE_SECONDS, value: "60"}
    {{- end }}
    {{- end }}
    # Addresses that agents use to call OAH.
    {{- if not (hasKey $own "OAH_API_URL") }}
    - {name: OAH_API_URL, value: "http://{{ include "oah.fullname" $root }}-api:{{ $root.Values.api.service.port }}"}
    {{- end }}
    {{- if and $root.Values.gateway.enabled (not (hasKey $own "OAH_GATEWAY__URL")) }}
    - {name: OAH_GATEWAY__URL, value: "nats://{{ include "oah.fullname" $root }}-gateway:{{ $root.Values.gateway.service.port }}"}
    {{- end }}
    {{- if $root.Values.sharedStorage.enabled }}
    - {name: OAH_BLOBS_DIR, value: /var/lib/oah-shared/blobs}
    {{- if not $onlyBlobs }}
    - {name: OAH_HOMES_DIR, value: /var/lib/oah-shared/homes}
    {{- end }}
    {{- end }}
  ports: [{name: http, containerPort: 8789}]
  # Liveness checks that the claim loop is advancing, and tolerates slow answers from a busy worker.
  {{- include "oah.probes" 5 | nindent 2 }}
  securityContext: {{ mergeOverwrite $security.container (default dict $of.securityContext) | toJson }}
  volumeMounts:
    - {name: data, mountPath: /var/lib/oah}
    {{- if $of.restricted }}
    - {name: tmp, mountPath: /tmp}
    {{- end }}
    {{- if $onlyBlobs }}
    - {name: shared, mountPath: /var/lib/oah-shared/blobs, subPath: blobs}
    {{- else if $root.Values.sharedStorage.enabled }}
    - {name: shared, mountPath: /var/lib/oah-shared}
    {{- end }}
volumes:
  {{- if $of.restricted }}
  - {name: tmp, emptyDir: {}}
  {{- end }}
  {{- if not .keeps }}
  - {name: data, emptyDir: {}}
  {{- end }}
  {{- if $root.Values.sharedStorage.enabled }}
  - {name: shared, persistentVolumeClaim: {claimName: {{ include "oah.sharedClaim" $root }}}}
  {{- end }}
{{- end }}

{{- /*
One workload per pool. A StatefulSet keeps a worker's name and volume, so a restarted worker recovers its runs without
waiting for leases to expire. tini forwards SIGTERM to the worker alone, which drains. Workers pull their work and need
no preStop hook.
*/ -}}
{{- $root := . }}
{{- range $pool := keys .Values.pools | sortAlpha }}
{{- $of := include "oah.pool" (dict "root" $root "pool" $pool) | fromJson }}
{{- $name := include "oah.poolName" (dict "root" $root "pool" $pool) }}
{{- $keeps := and (eq $of.kind "StatefulSet") $of.persistence.enabled }}
{{- $scope := dict "root" $root "component" "worker" "pool" $pool "of" $of "name" $name "keeps" $keeps "role" "oah.workerPod" }}
{{- $scaler := include "oah.scaler" (dict "root" $root "pool" $pool) }}
---
apiVersion: apps/v1
kind: {{ $of.kind }}
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  annotations:
    oah/replicas: {{ $of.replicas | quote }}
    {{- with $scaler }}
    oah/scaler: {{ . | quote }}
    {{- end }}
spec:
  {{- if not $scaler }}
  replicas: {{ include "oah.replicas" $scope }}
  {{- end }}
  {{- if eq $of.kind "StatefulSet" }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  {{- else if $of.singleUse }}
  # No pod stops before a new one is ready. A pod that is finishing its session does not hold up the rollout.
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 100%}}
  {{- else }}
  strategy: {rollingUpdate: {maxUnavailable: 1, maxSurge: 1}}
  {{- end }}
  selector:
    matchLabels: {{ include "oah.selector" $scope | nindent 6 }}
  template:
    metadata: {{ include "oah.podMetadata" $scope | nindent 6 }}
    spec: {{ include "oah.podSpec" $scope | nindent 6 }}
  {{- if $keeps }}
  persistentVolumeClaimRetentionPolicy:
    whenScaled: {{ $of.persistence.whenScaled }}
    whenDeleted: {{ $of.persistence.whenDeleted }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{ include "oah.claimSpec" $scope }}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  clusterIP: None
  selector: {{ include "oah.selector" $scope | nindent 4 }}
  ports: [{name: http, port: 8789, targetPort: http}]
{{- include "oah.pdb" $scope }}
{{- if eq $scaler "keda" }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: {{ $of.kind }}, name: {{ $name }}}
  minReplicaCount: {{ $of.scaling.minimum }}
  maxReplicaCount: {{ $of.scaling.maximum }}
  pollingInterval: 5
  cooldownPeriod: 300
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleUp: {stabilizationWindowSeconds: 0, policies: [{type: Percent, value: 400, periodSeconds: 15}]}
        scaleDown: {stabilizationWindowSeconds: 300, policies: [{type: Pods, value: 1, periodSeconds: 60}]}
  triggers:
    - type: metrics-api
      metricType: AverageValue
      metadata:
        url: http://{{ include "oah.fullname" $root }}-api.{{ $root.Release.Namespace }}.svc:{{ $root.Values.api.service.port }}/v1/pools/{{ $pool }}/metric
        valueLocation: value
        targetValue: {{ include "oah.text" (default $of.slots $of.scaling.perWorker) | quote }}
        authMode: bearer
      authenticationRef: {name: {{ $name }}}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  secretTargetRef: [{parameter: token, name: {{ $of.scaling.tokenSecret }}, key: token}]
{{- end }}
{{- if eq $scaler "hpa" }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: {{ $of.kind }}, name: {{ $name }}}
  minReplicas: {{ $of.scaling.minimum }}
  maxReplicas: {{ $of.scaling.maximum }}
  metrics:
    - type: External
      external:
        metric: {name: {{ $of.scaling.metric }}, selector: {matchLabels: {pool: {{ $pool | quote }}}}}
        target: {type: AverageValue, averageValue: {{ include "oah.text" (default $of.slots $of.scaling.perWorker) | quote }}}
  behavior:
    scaleDown: {stabilizationWindowSeconds: 300, policies: [{type: Pods, value: 1, periodSeconds: 60}]}
{{- end }}
{{- end }}
