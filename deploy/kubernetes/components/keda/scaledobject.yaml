apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: oah-worker, labels: {app: oah}}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: oah-worker}
  minReplicaCount: 1
  maxReplicaCount: 10
  pollingInterval: 5
  # Applies to scaling to zero, which happens only when no run is queued, running or waiting for an answer.
  cooldownPeriod: 300
  fallback: {failureThreshold: 3, replicas: 4, behavior: currentReplicasIfHigher}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleUp: {stabilizationWindowSeconds: 0, policies: [{type: Percent, value: 400, periodSeconds: 15}]}
        scaleDown: {stabilizationWindowSeconds: 300, policies: [{type: Pods, value: 1, periodSeconds: 60}]}
  triggers:
    # The API answers 503 if the count may be too low, and KEDA then keeps the current size.
    - type: metrics-api
      metricType: AverageValue
      metadata:
        # KEDA resolves this from its own namespace. Patch it if OAH is not in the namespace `oah`.
        url: http://oah-api.oah.svc:8787/v1/pools/default/metric
        valueLocation: value
        targetValue: "8" # the slots of a worker
        authMode: bearer
      authenticationRef: {name: oah-keda}
---
# A key of scope `operate`: oah key create --name keda --scope operate
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata: {name: oah-keda, labels: {app: oah}}
spec:
  secretTargetRef: [{parameter: token, name: oah-keda, key: token}]
