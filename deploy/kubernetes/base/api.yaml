apiVersion: apps/v1
kind: Deployment
metadata:
  name: oah-api
  labels: {app: oah, process: api}
spec:
  replicas: 2
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector:
    matchLabels: {app: oah, process: api}
  template:
    metadata:
      labels: {app: oah, process: api}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8787"}
    spec:
      serviceAccountName: oah
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: oah, process: api}}
      containers:
        - name: api
          image: oah:0.13.0
          args: [oah-api, --api-only, --host, 0.0.0.0]
          envFrom: [{configMapRef: {name: oah}}, {secretRef: {name: oah}}]
          ports: [{name: http, containerPort: 8787}]
          # Startup may include a schema migration, which can take minutes.
          startupProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 2, failureThreshold: 150}
          # The API accepts submits without Redis, so it must stay in its Service.
          readinessProbe: {httpGet: {path: "/readyz?exclude=redis", port: http}, periodSeconds: 5, timeoutSeconds: 3}
          livenessProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 10, failureThreshold: 6, timeoutSeconds: 3}
          lifecycle: {preStop: {exec: {command: [sleep, "3"]}}} # let proxies remove the endpoint first
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 250m, memory: 256Mi}, limits: {memory: 1Gi}}
          volumeMounts: [{name: data, mountPath: /var/lib/oah}, {name: tmp, mountPath: /tmp}]
      volumes:
        - name: data
          emptyDir: {}
        - name: tmp
          emptyDir: {}
---
apiVersion: v1
kind: Service
metadata:
  name: oah-api
  labels: {app: oah, process: api}
spec:
  selector: {app: oah, process: api}
  ports: [{name: http, port: 8787, targetPort: http}]
