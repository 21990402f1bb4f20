{{- if .Values.controller.enabled }}
{{- $name := printf "%s-controller" (include "oah.fullname" .) }}
{{- $scope := dict "root" . "component" "controller" "of" .Values.controller "name" $name }}
{{- $scaling := .Values.controller.scaling }}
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
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: {{ or $elects $scales }}
      terminationGracePeriodSeconds: {{ .Values.controller.terminationGraceSeconds }}
      {{- include "oah.unprivileged" . | nindent 6 }}
      {{- include "oah.placement" $scope | nindent 6 }}
      containers:
        - name: controller
          image: {{ include "oah.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [oah-controller]
          envFrom: {{ include "oah.envFrom" $scope | nindent 12 }}
          env:
            - {name: OAH_CONTROLLER__HOST, value: 0.0.0.0}
            - {name: OAH_CONTROLLER__ELECTION, value: {{ .Values.controller.election }}}
            {{- if $elects }}
            - {name: OAH_KUBERNETES__LEASE, value: {{ $name }}}
            {{- end }}
            {{- if $scales }}
            - {name: OAH_SCALE__TARGET, value: kubernetes}
            - {name: OAH_SCALE__POOLS, value: {{ toJson $pools | quote }}}
            - {name: OAH_SCALE__EVERY_SECONDS, value: {{ include "oah.text" $scaling.everySeconds | quote }}}
            - {name: OAH_SCALE__UP_WINDOW, value: {{ include "oah.text" $scaling.upWindow | quote }}}
            - {name: OAH_SCALE__DOWN_WINDOW, value: {{ include "oah.text" $scaling.downWindow | quote }}}
            - {name: OAH_SCALE__UP_COOLDOWN_SECONDS, value: {{ include "oah.text" $scaling.upCooldownSeconds | quote }}}
            - {name: OAH_SCALE__DOWN_COOLDOWN_SECONDS, value: {{ include "oah.text" $scaling.downCooldownSeconds | quote }}}
            - {name: OAH_WORKER__SLOTS, value: {{ include "oah.text" .Values.worker.slots | quote }}}
            {{- end }}
            {{- if .Values.sharedStorage.enabled }}
            - {name: OAH_BLOBS_DIR, value: /var/lib/oah-shared/blobs}
            {{- end }}
            {{- include "oah.env" .Values.controller.env | nindent 12 }}
          ports: [{name: http, containerPort: 8788}]
          {{- include "oah.probes" 3 | nindent 10 }}
          {{- include "oah.confined" . | nindent 10 }}
          resources: {{ toYaml .Values.controller.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/oah}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.sharedStorage.enabled }}
            - {name: shared, mountPath: /var/lib/oah-shared}
            {{- end }}
            {{- with .Values.controller.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        {{- if .Values.sharedStorage.enabled }}
        - {name: shared, persistentVolumeClaim: {claimName: {{ include "oah.sharedClaim" . }}}}
        {{- end }}
        {{- with .Values.controller.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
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
