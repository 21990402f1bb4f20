{{- if .Values.api.enabled }}
{{- $scope := dict "root" . "component" "test" "of" (pick .Values.api "envFrom" "nodeSelector" "tolerations") }}
{{- /* Test the pools that always have a worker, or the first pool if none does. */}}
{{- $all := keys .Values.pools | sortAlpha }}
{{- $pools := list }}
{{- range $all }}
{{- $of := include "oah.pool" (dict "root" $ "pool" .) | fromJson }}
{{- if ternary $of.replicas $of.scaling.minimum (eq $of.scaling.by "none") }}{{ $pools = append $pools . }}{{ end }}
{{- end }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "oah.fullname" . }}-test
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  annotations: {helm.sh/hook: test, helm.sh/hook-delete-policy: before-hook-creation}
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "oah.fullname" . }}
  automountServiceAccountToken: false
  {{- include "oah.unprivileged" . | nindent 2 }}
  {{- include "oah.placement" $scope | nindent 2 }}
  containers:
    - name: test
      image: {{ include "oah.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - python
        - -c
        - {{ .Files.Get "files/smoke.py" | quote }}
        - http://{{ include "oah.fullname" . }}-api:{{ .Values.api.service.port }}
        {{- toYaml (default (slice $all 0 1) $pools) | nindent 8 }}
      envFrom: {{ include "oah.envFrom" $scope | nindent 8 }}
      env: {{ include "oah.env" .Values.api.env | nindent 8 }}
      {{- include "oah.confined" . | nindent 6 }}
      resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 512Mi}}
      volumeMounts: {{ prepend .Values.api.volumeMounts (dict "name" "data" "mountPath" "/var/lib/oah") | toJson }}
  volumes: {{ prepend .Values.api.volumes (dict "name" "data" "emptyDir" dict) | toJson }}
{{- end }}
