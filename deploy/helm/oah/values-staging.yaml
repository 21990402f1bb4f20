# A smaller version of values-production.yaml, with the same requirements.
secret: {existing: oah}
sharedStorage: {enabled: true, size: 20Gi}
controller: {election: kubernetes}
worker:
  drainGraceSeconds: 300
  scaling: {by: controller, minimum: 1, maximum: 6}
networkPolicy: {enabled: true}
metrics:
  serviceMonitor: {enabled: true}
  rules: {enabled: true}
