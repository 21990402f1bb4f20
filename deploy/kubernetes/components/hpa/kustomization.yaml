# Scale workers on an external metric and the API on CPU. Requires a metrics adapter. A scale-down may stop a busy
# worker, so choose a drain grace that fits your runs.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [autoscalers.yaml]
