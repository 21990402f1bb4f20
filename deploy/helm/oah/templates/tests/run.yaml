{{- define "oah.testPod" }}
{{- /* Test the pools that always have a worker, or the first pool if none does. */}}
{{- $all := keys .root.Values.pools | sortAlpha }}
{{- $pools := list }}
{{- range $all }}
{{- $of := include "oah.pool" (dict "root" $.root "pool" .) | fromJson }}
{{- if ternary $of.replicas $of.scaling.minimum (eq $of.scaling.by "none") }}{{ $pools = append $pools . }}{{ end }}
{{- end }}
restartPolicy: Never
container:
  args:
    - python
    - -c
    - {{ .root.Files.Get "files/smoke.py" | quote }}
    - http://{{ include "oah.fullname" .root }}-api:{{ .root.Values.api.service.port }}
    {{- toYaml (default (slice $all 0 1) $pools) | nindent 4 }}
  resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 512Mi}}
  volumeMounts: [{name: data, mountPath: /var/lib/oah}]
volumes: [{name: data, emptyDir: {}}]
{{- end }}

{{- if .Values.api.enabled }}
{{- $of := pick .Values.api "env" "envFrom" "initContainers" "volumes" "volumeMounts" "nodeSelector" "tolerations" }}
{{- $scope := dict "root" . "component" "test" "of" $of "role" "oah.testPod" }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "oah.fullname" . }}-test
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  annotations: {helm.sh/hook: test, helm.sh/hook-delete-policy: before-hook-creation}
spec: {{ include "oah.podSpec" $scope | nindent 2 }}
{{- end }}
