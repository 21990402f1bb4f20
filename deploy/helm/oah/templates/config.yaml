{{- $labels := include "oah.labels" (dict "root" . "component" "config") }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "oah.fullname" . }}
  labels: {{ $labels | nindent 4 }}
  annotations: {argocd.argoproj.io/sync-wave: "-2"}
data:
  {{- range $name, $value := include "oah.config" . | fromJson }}
  {{ $name }}: {{ include "oah.text" $value | quote }}
  {{- end }}
{{- if not (or .Values.secret.existing (.Values.evaluation).enabled) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "oah.fullname" . }}
  labels: {{ $labels | nindent 4 }}
  annotations: {argocd.argoproj.io/sync-wave: "-2"}
stringData:
  OAH_DATABASE_URL: {{ required "secret.existing, or secret.databaseUrl and secret.redisUrl" .Values.secret.databaseUrl | quote }}
  OAH_REDIS_URL: {{ required "secret.existing, or secret.databaseUrl and secret.redisUrl" .Values.secret.redisUrl | quote }}
  {{- range $name, $value := .Values.secret.extra }}
  {{ $name }}: {{ include "oah.text" $value | quote }}
  {{- end }}
{{- end }}
{{- if and .Values.sharedStorage.enabled (not .Values.sharedStorage.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "oah.sharedClaim" . }}
  labels: {{ $labels | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteMany]
  {{- with .Values.sharedStorage.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources: {requests: {storage: {{ .Values.sharedStorage.size }}}}
{{- end }}
