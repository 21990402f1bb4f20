# Example configuration. Keep the job "oah" for one machine, or "oah-pods" for the kustomize manifests.
global:
  scrape_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: oah
    static_configs:
      - labels: {oah_deployment: local}
        targets:
          - localhost:8787 # API
          - localhost:8788 # controller
          - localhost:8789 # worker; give each additional worker its own OAH_WORKER__PORT and list it here
          # Add localhost:8791 for a separate relay, and localhost:8222 for the gateway.
  - job_name: oah-pods
    kubernetes_sd_configs:
      - role: pod
    relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_label_app], action: keep, regex: oah}
      - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scrape], action: keep, regex: "true"}
      - source_labels: [__address__, __meta_kubernetes_pod_annotation_prometheus_io_port]
        regex: ([^:]+)(?::\d+)?;(\d+)
        replacement: $1:$2
        target_label: __address__
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - {source_labels: [__meta_kubernetes_namespace], target_label: oah_deployment}
