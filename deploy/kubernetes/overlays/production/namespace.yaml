apiVersion: v1
kind: Namespace
metadata:
  name: oah
  # Running agents under another uid needs capabilities that `restricted` forbids.
  labels: {pod-security.kubernetes.io/enforce: baseline}
