# Let KEDA scale the workers. A scale-down may stop a busy worker, so choose a drain grace that fits your runs.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [scaledobject.yaml]
