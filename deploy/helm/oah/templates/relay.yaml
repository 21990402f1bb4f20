{{- define "oah.relayPod" }}
container:
  args: [oah-relay]
  env:
    - {name: OAH_BUS__HOST, value: {{ include "oah.listenAddress" . }}}
  ports: [{name: http, containerPort: 8791}]
  {{- include "oah.probes" 3 | nindent 2 }}
{{- end }}

{{- if (.Values.relay).enabled }}
{{- $name := printf "%s-relay" (include "oah.fullname" .) }}
{{- $scope := dict "root" . "component" "relay" "of" .Values.relay "name" $name "role" "oah.relayPod" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
  annotations: {oah/replicas: {{ .Values.relay.replicas | quote }}}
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
spec:
  selector: {{ include "oah.selector" $scope | nindent 4 }}
  ports:
    - {name: http, port: 8791, targetPort: http}
{{- include "oah.pdb" $scope }}
{{- end }}
