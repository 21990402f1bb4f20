apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: oah, labels: {app: oah}}
spec:
  selector: {matchLabels: {app: oah}}
  targetLabels: [process]
  endpoints:
    - port: http
      path: /metrics
      interval: 15s
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_namespace], targetLabel: oah_deployment}
