# A StatefulSet keeps a worker's name and volume, so a restarted worker recovers its runs without waiting for leases to
# expire. tini forwards SIGTERM to the worker alone, which drains. Workers pull their work and need no preStop hook.
# Keep terminationGracePeriodSeconds 30 s above the drain grace.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: oah-worker
  labels: {app: oah, process: worker, pool: default}
spec:
  serviceName: oah-worker
  replicas: 2
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: oah, process: worker, pool: default}
  template:
    metadata:
      labels: {app: oah, process: worker, pool: default}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8789"}
    spec:
      terminationGracePeriodSeconds: 90
      # Agents run untrusted code, so the pod gets no Kubernetes API token.
      serviceAccountName: oah-worker
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: oah, process: worker, pool: default}}
      containers:
        - name: worker
          image: oah:0.13.0
          args: [oah-worker]
          envFrom: [{configMapRef: {name: oah}}, {secretRef: {name: oah}}]
          env:
            - {name: OAH_WORKER__NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: OAH_WORKER__ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: OAH_WORKER__HOST, value: 0.0.0.0}
            - {name: OAH_WORKER__POOL, value: default}
            - {name: OAH_WORKER__SLOTS, value: "8"}
            - {name: OAH_WORKER__DRAIN_GRACE_SECONDS, value: "60"}
            - {name: OAH_WORKER__AGENT_UID, value: "10002"}
            - {name: OAH_WORKER__AGENT_GID, value: "10002"}
            # Addresses that agents use to call OAH.
            - {name: OAH_API_URL, value: "http://oah-api:8787"}
            - {name: OAH_GATEWAY__URL, value: "nats://oah-gateway:4222"}
          ports: [{name: http, containerPort: 8789}]
          startupProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 2, failureThreshold: 150}
          readinessProbe: {httpGet: {path: /readyz, port: http}, periodSeconds: 5, timeoutSeconds: 5}
          # Checks that the claim loop is advancing, and tolerates slow answers from a busy worker.
          livenessProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 10, failureThreshold: 6, timeoutSeconds: 5}
          securityContext:
            runAsUser: 0 # needed to run agents under another uid
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL], add: [SETUID, SETGID, KILL, CHOWN, FOWNER, DAC_OVERRIDE]}
          resources: {requests: {cpu: "1", memory: 1Gi}, limits: {memory: 8Gi}}
          volumeMounts: [{name: data, mountPath: /var/lib/oah}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
---
apiVersion: v1
kind: Service
metadata:
  name: oah-worker
  labels: {app: oah, process: worker}
spec:
  clusterIP: None
  selector: {app: oah, process: worker}
  ports: [{name: http, port: 8789, targetPort: http}]
