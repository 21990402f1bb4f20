{{- define "oah.slackPod" }}
container:
  args: {{ concat (list "oah" "slack" "run") .of.args | toJson }}
  # The bridge is a client of the API, so it gets no password of the stores.
  envFrom:
    - configMapRef: {name: {{ include "oah.fullname" .root }}}
    - secretRef: {name: {{ required "slack.secret must name a Secret with the API key and the two Slack tokens" .of.secret }}}
    {{- with .of.envFrom }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- if not (hasKey (.of.env | default dict) "OAH_API_URL") }}
  env:
    - {name: OAH_API_URL, value: "http://{{ include "oah.fullname" .root }}-api:{{ .root.Values.api.service.port }}"}
  {{- end }}
{{- end }}

{{- if (.Values.slack).enabled }}
{{- if not .Values.slack.args }}{{ fail "slack.args must name a channel, as in [--channel, C0123=shop]" }}{{ end }}
{{- $name := printf "%s-slack" (include "oah.fullname" .) }}
{{- $scope := dict "root" . "component" "slack" "of" .Values.slack "name" $name "role" "oah.slackPod" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  # Two bridges would each post every reply.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{ include "oah.selector" $scope | nindent 6 }}
  template:
    metadata: {{ include "oah.podMetadata" $scope | nindent 6 }}
    spec: {{ include "oah.podSpec" $scope | nindent 6 }}
{{- end }}
