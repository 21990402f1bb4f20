# For production: autoscaling, monitoring and network policies. Requires the Secret `oah`, a ReadWriteMany storage class
# and the Prometheus operator's CRDs. See docs/reference/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: oah
resources:
  - namespace.yaml
  - ../../base
components:
  - ../../components/migrate
  - ../../components/scaling
  - ../../components/network-policy
  - ../../components/monitoring
  - ../../components/shared-storage
images:
  - {name: oah, newName: images.example.com/oah, newTag: 0.13.0}
replicas:
  - {name: oah-api, count: 3}
patches:
  - path: worker.yaml
  - path: controller.yaml
