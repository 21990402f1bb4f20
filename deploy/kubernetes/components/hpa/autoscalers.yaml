apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: oah-worker, labels: {app: oah}}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: oah-worker}
  minReplicas: 1
  maxReplicas: 10
  metrics:
    - type: External
      external:
        # Queued plus running runs. docs/reference/kubernetes.md has the adapter rule.
        metric: {name: oah_pool_load, selector: {matchLabels: {pool: default}}}
        target: {type: AverageValue, averageValue: "8"}
  behavior:
    scaleDown: {stabilizationWindowSeconds: 300, policies: [{type: Pods, value: 1, periodSeconds: 60}]}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: oah-api, labels: {app: oah}}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: oah-api}
  minReplicas: 2
  maxReplicas: 6
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 70}}}]
