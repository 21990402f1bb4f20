# A ReadWriteMany volume for recordings, long outputs, session archives and shared homes.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [claim.yaml]
patches:
  - path: api.yaml
  - path: worker.yaml
  - path: controller.yaml
  - path: config.yaml
