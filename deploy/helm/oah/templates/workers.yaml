{{- /*
A workload for each pool. A StatefulSet, because a worker's name is a locked directory on its volume: the same name finds,
kills and declares what its earlier life left there, at once instead of after a lease.

Stopping: SIGTERM goes to process 1 only (tini, which hands it to the worker), so the PTY host lives on and the worker
drains. No preStop hook is needed: nothing is sent to a worker, it asks for its work, and SIGTERM ends that at once.
*/ -}}
{{- $root := . }}
{{- range $pool := keys .Values.pools | sortAlpha }}
{{- $of := include "oah.pool" (dict "root" $root "pool" $pool) | fromJson }}
{{- $name := include "oah.poolName" (dict "root" $root "pool" $pool) }}
{{- $scope := dict "root" $root "component" "worker" "pool" $pool "of" $of "name" $name }}
{{- $scaler := include "oah.scaler" (dict "root" $root "pool" $pool) }}
{{- $keeps := and (eq $of.kind "StatefulSet") $of.persistence.enabled }}
---
apiVersion: apps/v1
kind: {{ $of.kind }}
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  {{- if not $scaler }}
  replicas: {{ $of.replicas }}
  {{- end }}
  {{- if eq $of.kind "StatefulSet" }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  {{- else }}
  strategy: {rollingUpdate: {maxUnavailable: 1, maxSurge: 1}}
  {{- end }}
  selector:
    matchLabels: {{ include "oah.selector" $scope | nindent 6 }}
  template:
    metadata: {{ include "oah.podMetadata" $scope | nindent 6 }}
    spec:
      # Agents run code that somebody's input asked for: no token of the cluster for them.
      serviceAccountName: {{ include "oah.fullname" $root }}-worker
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ add $of.drainGraceSeconds 30 }}
      securityContext: {seccompProfile: {type: RuntimeDefault}}
      {{- include "oah.placement" $scope | nindent 6 }}
      containers:
        - name: worker
          image: {{ include "oah.image" $root }}
          imagePullPolicy: {{ $root.Values.image.pullPolicy }}
          args: [oah-worker]
          envFrom: {{ include "oah.envFrom" $scope | nindent 12 }}
          env:
            - {name: OAH_WORKER__NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: OAH_WORKER__ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: OAH_WORKER__HOST, value: 0.0.0.0}
            - {name: OAH_WORKER__POOL, value: {{ $pool | quote }}}
            - {name: OAH_WORKER__SLOTS, value: {{ include "oah.text" $of.slots | quote }}}
            {{- with $of.slotsMin }}
            - {name: OAH_WORKER__SLOTS_MIN, value: {{ include "oah.text" . | quote }}}
            {{- end }}
            - {name: OAH_WORKER__DRAIN_GRACE_SECONDS, value: {{ include "oah.text" $of.drainGraceSeconds | quote }}}
            - {name: OAH_WORKER__DRAIN_THEN, value: {{ $of.drainThen }}}
            - {name: OAH_WORKER__AGENT_UID, value: {{ include "oah.text" $of.agentUid | quote }}}
            - {name: OAH_WORKER__AGENT_GID, value: {{ include "oah.text" $of.agentGid | quote }}}
            # Where agents speak of their runs, with the keys of these.
            {{- $own := merge (dict) $of.env $root.Values.config }}
            {{- if not (hasKey $own "OAH_API_URL") }}
            - {name: OAH_API_URL, value: "http://{{ include "oah.fullname" $root }}-api:{{ $root.Values.api.service.port }}"}
            {{- end }}
            {{- if and $root.Values.gateway.enabled (not (hasKey $own "OAH_GATEWAY__URL")) }}
            - {name: OAH_GATEWAY__URL, value: "nats://{{ include "oah.fullname" $root }}-gateway:{{ $root.Values.gateway.service.port }}"}
            {{- end }}
            {{- if $root.Values.sharedStorage.enabled }}
            - {name: OAH_BLOBS_DIR, value: /var/lib/oah-shared/blobs}
            - {name: OAH_HOMES_DIR, value: /var/lib/oah-shared/homes}
            {{- end }}
            {{- include "oah.env" $of.env | nindent 12 }}
          ports: [{name: http, containerPort: 8789}]
          # The live probe tests that the claim loop moves, and is slow to judge: busy is not dead.
          {{- include "oah.probes" 5 | nindent 10 }}
          securityContext:
            runAsUser: 0 # to run agents as another uid, and for nothing else
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL], add: [SETUID, SETGID, KILL, CHOWN, FOWNER, DAC_OVERRIDE]}
          resources: {{ toYaml $of.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/oah}
            {{- if $root.Values.sharedStorage.enabled }}
            - {name: shared, mountPath: /var/lib/oah-shared}
            {{- end }}
            {{- with $of.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if not $keeps }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- if $root.Values.sharedStorage.enabled }}
        - {name: shared, persistentVolumeClaim: {claimName: {{ include "oah.sharedClaim" $root }}}}
        {{- end }}
        {{- with $of.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $keeps }}
  persistentVolumeClaimRetentionPolicy:
    whenScaled: {{ $of.persistence.whenScaled }}
    whenDeleted: {{ $of.persistence.whenDeleted }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $of.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ $of.persistence.size }}}}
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
