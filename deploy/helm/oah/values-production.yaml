# For production: autoscaling, monitoring and network policies. Requires the Secret `oah`, a ReadWriteMany storage class
# and the Prometheus operator's CRDs. See docs/how-to/kubernetes.md.
secret: {existing: oah}
image: {repository: images.example.com/oah}
sharedStorage: {enabled: true, size: 200Gi}
api:
  replicas: 3
  ingress:
    enabled: true
    className: nginx
    annotations: {nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"}
    hosts: [{host: oah.example.com}]
    tls: [{secretName: oah-tls, hosts: [oah.example.com]}]
  autoscaling: {enabled: true, minimum: 3, maximum: 12}
controller: {election: kubernetes}
gateway: {replicas: 3}
worker:
  image: {repository: images.example.com/oah-agents}
  # Give runs half an hour during a node drain or upgrade. The controller's own scale-downs wait without a limit.
  drainGraceSeconds: 1800
  persistence: {size: 50Gi}
  scaling: {by: controller, minimum: 3, maximum: 40, targetWaitSeconds: 30}
pools:
  default: {}
  heavy:
    slots: 2
    scaling: {minimum: 0, maximum: 12}
    resources: {requests: {cpu: "4", memory: 8Gi}, limits: {memory: 24Gi}}
    nodeSelector: {workload: heavy-agents}
networkPolicy: {enabled: true}
metrics:
  serviceMonitor: {enabled: true}
  rules: {enabled: true}
  dashboards: {enabled: true}
