# The standby takes over within the leader lease plus one second. Workers keep running without a controller.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: oah-controller
  labels: {app: oah, process: controller}
spec:
  replicas: 2
  selector:
    matchLabels: {app: oah, process: controller}
  template:
    metadata:
      labels: {app: oah, process: controller}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8788"}
    spec:
      serviceAccountName: oah-controller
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
          labelSelector: {matchLabels: {app: oah, process: controller}}
      containers:
        - name: controller
          image: oah:0.13.0
          args: [oah-controller]
          envFrom: [{configMapRef: {name: oah}}, {secretRef: {name: oah}}]
          env: [{name: OAH_CONTROLLER__HOST, value: 0.0.0.0}]
          ports: [{name: http, containerPort: 8788}]
          startupProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 2, failureThreshold: 150}
          readinessProbe: {httpGet: {path: /readyz, port: http}, periodSeconds: 5, timeoutSeconds: 3}
          livenessProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 10, failureThreshold: 6, timeoutSeconds: 3}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 100m, memory: 192Mi}, limits: {memory: 512Mi}}
          volumeMounts: [{name: data, mountPath: /var/lib/oah}, {name: tmp, mountPath: /tmp}]
      volumes:
        - name: data
          emptyDir: {}
        - name: tmp
          emptyDir: {}
---
# Used only for Prometheus discovery.
apiVersion: v1
kind: Service
metadata:
  name: oah-controller
  labels: {app: oah, process: controller}
spec:
  clusterIP: None
  selector: {app: oah, process: controller}
  ports: [{name: http, port: 8788, targetPort: http}]
