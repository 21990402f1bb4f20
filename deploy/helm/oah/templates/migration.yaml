{{- if .Values.migration.enabled }}
{{- $scope := dict "root" . "component" "migration" "of" (dict) }}
# The hook runs the new image with the previous release's ConfigMap and Secret.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "oah.fullname" . }}-migrate
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: {{ .Values.migration.backoffLimit }}
  activeDeadlineSeconds: {{ .Values.migration.deadlineSeconds }}
  template:
    metadata:
      labels: {{ include "oah.selector" $scope | nindent 8 }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ include "oah.fullname" . }}
      automountServiceAccountToken: false
      {{- include "oah.unprivileged" . | nindent 6 }}
      {{- include "oah.placement" $scope | nindent 6 }}
      containers:
        - name: migrate
          image: {{ include "oah.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [oah, db, upgrade]
          envFrom: {{ include "oah.envFrom" $scope | nindent 12 }}
          {{- include "oah.confined" . | nindent 10 }}
          resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 512Mi}}
          volumeMounts: [{name: data, mountPath: /var/lib/oah}]
      volumes: [{name: data, emptyDir: {}}]
{{- end }}
