{{- /* Copy the workers' seccomp profile to every node. The kubelet retries a worker's container until it is there. */ -}}
{{- if and (.Values.seccomp).enabled (.Values.seccomp).install }}
{{- $scope := dict "root" . "component" "seccomp" "of" dict }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "oah.fullname" . }}-seccomp
  namespace: {{ default .Release.Namespace .Values.seccomp.namespace }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  selector:
    matchLabels: {{ include "oah.selector" $scope | nindent 6 }}
  template:
    metadata:
      labels: {{ include "oah.selector" $scope | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      {{- include "oah.unprivileged" . | nindent 6 }}
      {{- include "oah.placement" $scope | nindent 6 }}
      initContainers:
        - name: install
          image: {{ include "oah.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [sh, -c, 'printenv PROFILE > "/profiles/.$HOSTNAME" && mv "/profiles/.$HOSTNAME" /profiles/worker-v1.json']
          env:
            - {name: PROFILE, value: {{ .Files.Get "files/seccomp.json" | fromJson | toJson | quote }}}
          securityContext:
            runAsUser: 0
            runAsNonRoot: false
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources: {requests: {cpu: 1m, memory: 8Mi}, limits: {memory: 64Mi}}
          volumeMounts: [{name: profiles, mountPath: /profiles}]
      containers:
        - name: idle
          image: {{ include "oah.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [sleep, infinity]
          {{- include "oah.confined" . | nindent 10 }}
          resources: {requests: {cpu: 1m, memory: 8Mi}, limits: {memory: 64Mi}}
      volumes:
        - name: profiles
          hostPath: {path: {{ .Values.seccomp.kubeletDirectory }}/seccomp/oah, type: DirectoryOrCreate}
{{- end }}
