# Limit node drains to one pod of each server at a time. Workers have no budget, because their grace period protects runs.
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
