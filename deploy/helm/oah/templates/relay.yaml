{{- if (.Values.relay).enabled }}
{{- $name := printf "%s-relay" (include "oah.fullname" .) }}
{{- $scope := dict "root" . "component" "relay" "of" .Values.relay "name" $name }}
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
    spec:
      serviceAccountName: {{ include "oah.fullname" . }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ .Values.relay.terminationGraceSeconds }}
      {{- include "oah.unprivileged" . | nindent 6 }}
      {{- include "oah.placement" $scope | nindent 6 }}
      containers:
        - name: relay
          image: {{ include "oah.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [oah-relay]
          envFrom: {{ include "oah.envFrom" $scope | nindent 12 }}
          env:
            - {name: OAH_BUS__HOST, value: 0.0.0.0}
            {{- include "oah.env" .Values.relay.env | nindent 12 }}
          ports: [{name: http, containerPort: 8791}]
          {{- include "oah.probes" 3 | nindent 10 }}
          {{- include "oah.confined" . | nindent 10 }}
          resources: {{ toYaml .Values.relay.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/oah}
            - {name: tmp, mountPath: /tmp}
            {{- with .Values.relay.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        {{- with .Values.relay.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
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
