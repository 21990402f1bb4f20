# Let the controller scale the workers and use a Lease for its election. Do not combine with keda or hpa.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [rights.yaml]
patches:
  - path: controller.yaml
