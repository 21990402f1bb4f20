{{- define "oah.apiPod" }}
container:
  args: [oah-api, --api-only, --host, {{ include "oah.listenAddress" . }}]
  env:
    {{- if .root.Values.sharedStorage.enabled }}
    - {name: OAH_BLOBS_DIR, value: /var/lib/oah-shared/blobs}
    {{- end }}
    {{- if (.of.oidc).issuer }}
    {{- with .of.oidc }}
    {{- if not (and .clientId .consoleUrl .access) }}
    {{- fail "api.oidc.issuer needs clientId, consoleUrl and a rule in access" }}
    {{- end }}
    - {name: OAH_OIDC__ISSUER, value: {{ quote .issuer }}}
    - {name: OAH_OIDC__CLIENT_ID, value: {{ quote .clientId }}}
    - {name: OAH_OIDC__CONSOLE_URL, value: {{ quote .consoleUrl }}}
    - {name: OAH_OIDC__ACCESS, value: {{ toJson .access | quote }}}
    - {name: OAH_OIDC__LIFETIME_HOURS, value: {{ default 12 .lifetimeHours | quote }}}
    {{- with .existingSecret }}
    - name: OAH_OIDC__CLIENT_SECRET
      valueFrom: {secretKeyRef: {name: {{ quote . }}, key: OAH_OIDC__CLIENT_SECRET}}
    {{- end }}
    {{- end }}
    {{- end }}
  ports: [{name: http, containerPort: 8787}]
  {{- /* The API accepts submits without Redis, so it must stay in its Service. */}}
  {{- include "oah.probes" 3 | replace "/readyz" (quote "/readyz?exclude=redis") | nindent 2 }}
  lifecycle: {preStop: {exec: {command: [sleep, "3"]}}} # let proxies remove the endpoint first
{{- end }}

{{- if .Values.api.enabled }}
{{- $name := printf "%s-api" (include "oah.fullname" .) }}
{{- $scope := dict "root" . "component" "api" "of" .Values.api "name" $name "role" "oah.apiPod" "blobs" true }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  annotations: {oah/replicas: {{ .Values.api.replicas | quote }}}
spec:
  {{- if not .Values.api.autoscaling.enabled }}
  replicas: {{ include "oah.replicas" $scope }}
  {{- end }}
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector:
    matchLabels: {{ include "oah.selector" $scope | nindent 6 }}
  template:
    metadata: {{ include "oah.podMetadata" $scope | nindent 6 }}
    spec: {{ include "oah.podSpec" $scope | nindent 6 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  {{- with .Values.api.service.annotations }}
  annotations: {{ toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.api.service.type }}
  selector: {{ include "oah.selector" $scope | nindent 4 }}
  ports: [{name: http, port: {{ .Values.api.service.port }}, targetPort: http}]
{{- include "oah.pdb" $scope }}
{{- with .Values.api.autoscaling }}
{{- if .enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $name }}}
  minReplicas: {{ .minimum }}
  maxReplicas: {{ .maximum }}
  metrics:
    - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: {{ .cpuPercent }}}}}
{{- end }}
{{- end }}
{{- with .Values.api.ingress }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  {{- with .annotations }}
  annotations: {{ toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with .tls }}
  tls: {{ toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range .hosts }}
    - host: {{ .host | quote }}
      http:
        paths:
          - path: {{ default "/" .path }}
            pathType: Prefix
            backend: {service: {name: {{ $name }}, port: {name: http}}}
    {{- end }}
{{- end }}
{{- end }}
{{- end }}
