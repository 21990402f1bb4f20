# `oah doctor --direct` in the controller's pod verifies these permissions.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: oah-controller, labels: {app: oah}}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [oah-controller], verbs: [get, update]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [oah-worker], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [oah-worker], verbs: [get, patch]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: oah-controller, labels: {app: oah}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: oah-controller}
subjects: [{kind: ServiceAccount, name: oah-controller}]
