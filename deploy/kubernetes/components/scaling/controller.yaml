apiVersion: apps/v1
kind: Deployment
metadata: {name: oah-controller}
spec:
  template:
    spec:
      automountServiceAccountToken: true
      containers:
        - name: controller
          env:
            - {name: OAH_CONTROLLER__ELECTION, value: kubernetes}
            - {name: OAH_KUBERNETES__KIND, value: StatefulSet}
            - {name: OAH_KUBERNETES__WORKLOAD, value: oah-worker}
            - {name: OAH_SCALE__TARGET, value: kubernetes}
            - {name: OAH_SCALE__POOL, value: default}
            - {name: OAH_SCALE__MINIMUM, value: "1"}
            - {name: OAH_SCALE__MAXIMUM, value: "10"}
            # Pods start slowly, so shrink only to the largest size needed in the last five minutes.
            - {name: OAH_SCALE__EVERY_SECONDS, value: "5"}
            - {name: OAH_SCALE__DOWN_WINDOW, value: "60"}
            - {name: OAH_SCALE__UP_COOLDOWN_SECONDS, value: "15"}
            - {name: OAH_SCALE__DOWN_COOLDOWN_SECONDS, value: "120"}
            - {name: OAH_WORKER__SLOTS, value: "8"} # must match the workers
