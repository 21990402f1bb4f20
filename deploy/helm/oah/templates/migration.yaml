{{- define "oah.migrationPod" }}
restartPolicy: Never
container:
  name: migrate
  args: [oah, db, upgrade]
  resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 512Mi}}
  volumeMounts: [{name: data, mountPath: /var/lib/oah}]
volumes: [{name: data, emptyDir: {}}]
{{- end }}

{{- if .Values.migration.enabled }}
{{- $scope := dict "root" . "component" "migration" "of" .Values.migration "role" "oah.migrationPod" }}
# The hook runs the new image with the previous release's ConfigMap and Secret.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "oah.fullname" . }}-migrate
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # Argo CD would run the Helm hook before the first sync, when the settings and the account (wave -2) are missing.
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/sync-wave: "-1"
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
spec:
  backoffLimit: {{ .Values.migration.backoffLimit }}
  activeDeadlineSeconds: {{ .Values.migration.deadlineSeconds }}
  template:
    metadata:
      labels: {{ include "oah.selector" $scope | nindent 8 }}
        {{- with .Values.migration.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.migration.podAnnotations }}
      annotations: {{ toYaml . | nindent 8 }}
      {{- end }}
    spec: {{ include "oah.podSpec" $scope | nindent 6 }}
{{- end }}
