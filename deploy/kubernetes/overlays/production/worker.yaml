# Omit replicas, so that applying the overlay does not undo the controller's scaling.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: oah-worker}
spec:
  replicas: null
  template:
    spec:
      # Give runs half an hour during a node drain or upgrade. Keep this 30 s above the drain grace.
      terminationGracePeriodSeconds: 1830
      containers:
        - name: worker
          env:
            - {name: OAH_WORKER__DRAIN_GRACE_SECONDS, value: "1800"}
