# Serves mailboxes to NATS clients, which use an API key as their token. Ordinary subjects stay within one pod.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: oah-gateway
  labels: {app: oah, process: gateway}
spec:
  replicas: 2
  selector:
    matchLabels: {app: oah, process: gateway}
  template:
    metadata:
      labels: {app: oah, process: gateway}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8222"}
    spec:
      serviceAccountName: oah
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: gateway
          image: oah:0.13.0
          args: [oah-gateway]
          envFrom: [{configMapRef: {name: oah}}, {secretRef: {name: oah}}]
          env: [{name: OAH_GATEWAY__HOST, value: 0.0.0.0}]
          ports: [{name: nats, containerPort: 4222}, {name: http, containerPort: 8222}]
          startupProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 2, failureThreshold: 150}
          readinessProbe: {httpGet: {path: /readyz, port: http}, periodSeconds: 5, timeoutSeconds: 3}
          livenessProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 10, failureThreshold: 6, timeoutSeconds: 3}
          lifecycle: {preStop: {exec: {command: [sleep, "3"]}}} # let proxies remove the endpoint first
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 100m, memory: 192Mi}, limits: {memory: 1Gi}}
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
  name: oah-gateway
  labels: {app: oah, process: gateway}
spec:
  selector: {app: oah, process: gateway}
  ports: [{name: nats, port: 4222, targetPort: nats, appProtocol: tcp}, {name: http, port: 8222, targetPort: http}]
