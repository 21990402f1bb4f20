{{- define "oah.gatewayPod" }}
container:
  args: [oah-gateway]
  env:
    - {name: OAH_GATEWAY__HOST, value: {{ include "oah.listenAddress" . }}}
  ports: [{name: nats, containerPort: 4222}, {name: http, containerPort: 8222}]
  {{- include "oah.probes" 3 | nindent 2 }}
  lifecycle: {preStop: {exec: {command: [sleep, "3"]}}} # let proxies remove the endpoint first
{{- end }}

{{- if .Values.gateway.enabled }}
{{- $name := printf "%s-gateway" (include "oah.fullname" .) }}
{{- $scope := dict "root" . "component" "gateway" "of" .Values.gateway "name" $name "role" "oah.gatewayPod" }}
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
    spec: {{ include "oah.podSpec" $scope | nindent 6 }}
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
