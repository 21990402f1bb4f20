apiVersion: apps/v1
kind: Deployment
metadata: {name: oah-controller}
spec:
  template:
    spec:
      containers:
        - name: controller
          env:
            - {name: OAH_BLOBS_DIR, value: /var/lib/oah-shared/blobs}
          volumeMounts: [{name: shared, mountPath: /var/lib/oah-shared}]
      volumes:
        - name: shared
          persistentVolumeClaim: {claimName: oah-shared}
