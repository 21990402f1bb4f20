{{- /* PostgreSQL and Valkey for a trial. They are unfit for production. */ -}}
{{- if (.Values.evaluation).enabled }}
{{- if or .Values.secret.existing .Values.secret.databaseUrl .Values.secret.redisUrl }}
{{- fail "evaluation.enabled starts its own stores; remove secret.existing, secret.databaseUrl and secret.redisUrl" }}
{{- end }}
{{- $name := include "oah.fullname" . }}
{{- $of := .Values.evaluation }}
{{- /* An upgrade keeps the generated values. */}}
{{- $live := dig "data" dict (lookup "v1" "Secret" .Release.Namespace $name) }}
{{- $stores := dig "data" dict (lookup "v1" "Secret" .Release.Namespace (printf "%s-stores" $name)) }}
{{- $password := get $stores "password" | b64dec | default (randAlphaNum 32) }}
{{- $key := get $live "OAH_SECRETS_KEY" | b64dec | default (randAlphaNum 48) }}
{{- $labels := include "oah.labels" (dict "root" . "component" "config") }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{ $labels | nindent 4 }}
stringData:
  OAH_DATABASE_URL: postgresql://oah:{{ $password }}@{{ $name }}-postgres/postgres
  OAH_REDIS_URL: redis://:{{ $password }}@{{ $name }}-valkey
  {{- range $variable, $value := merge (dict) .Values.secret.extra (dict "OAH_SECRETS_KEY" $key) }}
  {{ $variable }}: {{ include "oah.text" $value | quote }}
  {{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-stores
  labels: {{ $labels | nindent 4 }}
stringData:
  password: {{ $password | quote }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-postgres
  labels: {{ $labels | nindent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $of.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources: {requests: {storage: {{ $of.size }}}}
{{- range $store, $port := dict "postgres" 5432 "valkey" 6379 }}
{{- $scope := dict "root" $ "component" $store "of" dict }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-{{ $store }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  annotations: {kubernetes.io/description: For evaluation only. Unfit for production.}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{ include "oah.selector" $scope | nindent 6 }}
  template:
    metadata:
      labels: {{ include "oah.selector" $scope | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      {{- include "oah.placement" $scope | nindent 6 }}
      containers:
        - name: {{ $store }}
          {{- if eq $store "postgres" }}
          image: {{ $of.postgresImage }}
          env:
            - {name: PGDATA, value: /data/postgres}
            - {name: POSTGRES_USER, value: oah}
            - {name: POSTGRES_INITDB_ARGS, value: --lc-collate=C}
            - {name: POSTGRES_PASSWORD, valueFrom: {secretKeyRef: {name: {{ $name }}-stores, key: password}}}
          {{- else }}
          image: {{ $of.valkeyImage }}
          args: [valkey-server, --requirepass, $(PASSWORD), --save, "", --tcp-keepalive, "30"]
          env:
            - {name: PASSWORD, valueFrom: {secretKeyRef: {name: {{ $name }}-stores, key: password}}}
          {{- end }}
          readinessProbe: {tcpSocket: {port: {{ $port }}}, periodSeconds: 2}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 1Gi}}
          volumeMounts: [{name: data, mountPath: /data}]
      volumes:
        {{- if eq $store "postgres" }}
        - {name: data, persistentVolumeClaim: {claimName: {{ $name }}-postgres}}
        {{- else }}
        - {name: data, emptyDir: {}}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $store }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  selector: {{ include "oah.selector" $scope | nindent 4 }}
  ports: [{name: {{ $store }}, port: {{ $port }}}]
{{- end }}
{{- end }}
