# Limit node drains to one pod of each process at a time. Budgets do not apply to scaling.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: oah-api, labels: {app: oah}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: oah, process: api}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: oah-controller, labels: {app: oah}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: oah, process: controller}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: oah-gateway, labels: {app: oah}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: oah, process: gateway}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: oah-worker, labels: {app: oah}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: oah, process: worker}}
