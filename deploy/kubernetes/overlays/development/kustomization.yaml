# For development: one small replica of each process.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: oah
resources:
  - namespace.yaml
  - ../../base
replicas:
  - {name: oah-api, count: 1}
  - {name: oah-controller, count: 1}
  - {name: oah-gateway, count: 1}
  - {name: oah-worker, count: 1}
patches:
  - path: worker.yaml
