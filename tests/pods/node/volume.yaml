apiVersion: v1
kind: PersistentVolume
metadata: {name: "@NAME@"}
spec:
  capacity: {storage: "@SIZE@"}
  accessModes: [ReadWriteOnce]
  local: {path: "@LAB@/state/@NAME@"}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}
