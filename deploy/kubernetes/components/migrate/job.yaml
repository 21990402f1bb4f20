apiVersion: batch/v1
kind: Job
metadata: {name: oah-migrate, labels: {app: oah, process: migrate}}
spec:
  backoffLimit: 3
  ttlSecondsAfterFinished: 86400
  template:
    metadata: {labels: {app: oah, process: migrate}}
    spec:
      restartPolicy: Never
      serviceAccountName: oah
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: migrate
          image: oah:0.13.0
          args: [oah, db, upgrade]
          envFrom: [{configMapRef: {name: oah}}, {secretRef: {name: oah}}]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 512Mi}}
          volumeMounts: [{name: data, mountPath: /var/lib/oah}]
      volumes: [{name: data, emptyDir: {}}]
