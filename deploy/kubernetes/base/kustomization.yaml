# The base deployment. It needs no CRDs, only a Secret `oah` with OAH_DATABASE_URL and OAH_REDIS_URL.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - config.yaml
  - accounts.yaml
  - api.yaml
  - controller.yaml
  - gateway.yaml
  - worker.yaml
  - disruption.yaml
