# Requires the Prometheus operator's CRDs. Load the alerts from deploy/prometheus/rules.yml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [monitor.yaml]
