apiVersion: apps/v1
kind: StatefulSet
metadata: {name: oah-worker}
spec:
  template:
    spec:
      initContainers:
        # The root worker hands new blobs to the directory's owner, which must be the user of the API and controller.
        - name: own-blobs
          image: oah:0.13.0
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
      containers:
        - name: worker
          env:
            - {name: OAH_BLOBS_DIR, value: /var/lib/oah-shared/blobs}
            - {name: OAH_HOMES_DIR, value: /var/lib/oah-shared/homes}
          volumeMounts: [{name: shared, mountPath: /var/lib/oah-shared}]
      volumes:
        - name: shared
          persistentVolumeClaim: {claimName: oah-shared}
