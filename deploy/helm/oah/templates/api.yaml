{{- if .Values.api.enabled }}
{{- $name := printf "%s-api" (include "oah.fullname" .) }}
{{- $scope := dict "root" . "component" "api" "of" .Values.api "name" $name }}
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
    spec:
      serviceAccountName: {{ include "oah.fullname" . }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ .Values.api.terminationGraceSeconds }}
      {{- include "oah.unprivileged" . | nindent 6 }}
      {{- include "oah.placement" $scope | nindent 6 }}
      containers:
        - name: api
          image: {{ include "oah.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [oah-api, --api-only, --host, 0.0.0.0]
          envFrom: {{ include "oah.envFrom" $scope | nindent 12 }}
          env:
            {{- if .Values.sharedStorage.enabled }}
            - {name: OAH_BLOBS_DIR, value: /var/lib/oah-shared/blobs}
            {{- end }}
            {{- if (.Values.api.oidc).issuer }}
            {{- with .Values.api.oidc }}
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
            {{- include "oah.env" .Values.api.env | nindent 12 }}
          ports: [{name: http, containerPort: 8787}]
          {{- /* The API accepts submits without Redis, so it must stay in its Service. */}}
          {{- include "oah.probes" 3 | replace "/readyz" (quote "/readyz?exclude=redis") | nindent 10 }}
          lifecycle: {preStop: {exec: {command: [sleep, "3"]}}} # let proxies remove the endpoint first
          {{- include "oah.confined" . | nindent 10 }}
          resources: {{ toYaml .Values.api.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/oah}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.sharedStorage.enabled }}
            - {name: shared, mountPath: /var/lib/oah-shared}
            {{- end }}
            {{- with .Values.api.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        {{- if .Values.sharedStorage.enabled }}
        - {name: shared, persistentVolumeClaim: {claimName: {{ include "oah.sharedClaim" . }}}}
        {{- end }}
        {{- with .Values.api.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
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
