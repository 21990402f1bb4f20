{{- define "oah.controllerPod" }}
{{- $scaling := .of.scaling }}
{{- $elects := eq .of.election "kubernetes" }}
{{- $pools := include "oah.scaled" .root | fromJson }}
serviceAccountName: {{ .name }}
automountServiceAccountToken: {{ or $elects (not (empty $pools)) }}
container:
  args: [oah-controller]
  env:
    - {name: OAH_CONTROLLER__HOST, value: {{ include "oah.listenAddress" . }}}
    - {name: OAH_CONTROLLER__ELECTION, value: {{ .of.election }}}
    {{- if $elects }}
    - {name: OAH_KUBERNETES__LEASE, value: {{ .name }}}
    {{- end }}
    {{- if $pools }}
    - {name: OAH_SCALE__TARGET, value: kubernetes}
    - {name: OAH_SCALE__POOLS, value: {{ toJson $pools | quote }}}
    - {name: OAH_SCALE__EVERY_SECONDS, value: {{ include "oah.text" $scaling.everySeconds | quote }}}
    - {name: OAH_SCALE__UP_WINDOW, value: {{ include "oah.text" $scaling.upWindow | quote }}}
    - {name: OAH_SCALE__DOWN_WINDOW, value: {{ include "oah.text" $scaling.downWindow | quote }}}
    - {name: OAH_SCALE__UP_COOLDOWN_SECONDS, value: {{ include "oah.text" $scaling.upCooldownSeconds | quote }}}
    - {name: OAH_SCALE__DOWN_COOLDOWN_SECONDS, value: {{ include "oah.text" $scaling.downCooldownSeconds | quote }}}
    - {name: OAH_WORKER__SLOTS, value: {{ include "oah.text" .root.Values.worker.slots | quote }}}
    {{- end }}
    {{- if .root.Values.sharedStorage.enabled }}
    - {name: OAH_BLOBS_DIR, value: /var/lib/oah-shared/blobs}
    {{- end }}
  ports: [{name: http, containerPort: 8788}]
  {{- include "oah.probes" 3 | nindent 2 }}
{{- end }}

{{- if .Values.controller.enabled }}
{{- $name := printf "%s-controller" (include "oah.fullname" .) }}
{{- $scope := dict "root" . "component" "controller" "of" .Values.controller "name" $name "role" "oah.controllerPod" "blobs" true }}
{{- $elects := eq .Values.controller.election "kubernetes" }}
{{- $pools := include "oah.scaled" . | fromJson }}
{{- $scales := gt (len $pools) 0 }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  annotations: {oah/replicas: {{ .Values.controller.replicas | quote }}}
spec:
  replicas: {{ include "oah.replicas" $scope }}
  selector:
    matchLabels: {{ include "oah.selector" $scope | nindent 6 }}
  template:
    metadata: {{ include "oah.podMetadata" $scope | nindent 6 }}
    spec: {{ include "oah.podSpec" $scope | nindent 6 }}
---
# Used only for Prometheus discovery.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  clusterIP: None
  selector: {{ include "oah.selector" $scope | nindent 4 }}
  ports: [{name: http, port: 8788, targetPort: http}]
{{- include "oah.pdb" $scope }}
{{- if or $elects $scales }}
---
# `oah doctor --direct` in the controller's pod verifies these permissions.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
rules:
  {{- if $elects }}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [{{ $name }}], verbs: [get, update]}
  {{- end }}
  {{- $patches := false }}
  {{- $deletes := false }}
  {{- range $pool := keys $pools | sortAlpha }}
  {{- $one := get $pools $pool }}
  {{- $plural := printf "%ss" (lower $one.kind) }}
  {{- if eq $one.kind "Deployment" }}{{ $patches = true }}{{ end }}
  {{- if $one.single_use }}{{ $deletes = true }}{{ end }}
  - {apiGroups: [apps], resources: [{{ $plural }}], resourceNames: [{{ $one.workload }}], verbs: [get]}
  - {apiGroups: [apps], resources: [{{ $plural }}/scale], resourceNames: [{{ $one.workload }}], verbs: [get, patch]}
  {{- end }}
  {{- if $scales }}
  - {apiGroups: [""], resources: [pods], verbs: [list{{ if $patches }}, patch{{ end }}{{ if $deletes }}, delete{{ end }}]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}]
{{- end }}
{{- end }}
