# A Job that upgrades the schema. Jobs are immutable and kubectl does not wait for them, so follow the upgrade steps in
# docs/reference/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [job.yaml]
