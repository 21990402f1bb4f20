{{- if .Values.gateway.enabled }}
{{- $name := printf "%s-gateway" (include "oah.fullname" .) }}
{{- $scope := dict "root" . "component" "gateway" "of" .Values.gateway "name" $name }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  annotations: {oah/replicas: {{ .Values.gateway.replicas | quote }}}
spec:
  replicas: {{ include "oah.replicas" $scope }}
  selector:
    matchLabels: {{ include "oah.selector" $scope | nindent 6 }}
  template:
    metadata: {{ include "oah.podMetadata" $scope | nindent 6 }}
    spec:
      serviceAccountName: {{ include "oah.fullname" . }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ .Values.gateway.terminationGraceSeconds }}
      {{- include "oah.unprivileged" . | nindent 6 }}
      {{- include "oah.placement" $scope | nindent 6 }}
      containers:
        - name: gateway
          image: {{ include "oah.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [oah-gateway]
          envFrom: {{ include "oah.envFrom" $scope | nindent 12 }}
          env:
            - {name: OAH_GATEWAY__HOST, value: 0.0.0.0}
            {{- include "oah.env" .Values.gateway.env | nindent 12 }}
          ports: [{name: nats, containerPort: 4222}, {name: http, containerPort: 8222}]
          {{- include "oah.probes" 3 | nindent 10 }}
          lifecycle: {preStop: {exec: {command: [sleep, "3"]}}} # let proxies remove the endpoint first
          {{- include "oah.confined" . | nindent 10 }}
          resources: {{ toYaml .Values.gateway.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/oah}
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.gateway.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        {{- with .Values.gateway.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  {{- with .Values.gateway.service.annotations }}
  annotations: {{ toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.gateway.service.type }}
  selector: {{ include "oah.selector" $scope | nindent 4 }}
  ports:
    - {name: nats, port: {{ .Values.gateway.service.port }}, targetPort: nats, appProtocol: tcp} # the server speaks first, so a mesh cannot detect it
    - {name: http, port: 8222, targetPort: http}
{{- include "oah.pdb" $scope }}
{{- end }}
