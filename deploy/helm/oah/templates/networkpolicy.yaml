{{- $poolEgress := dict }}
{{- range $pool := keys .Values.pools }}
{{- with (include "oah.pool" (dict "root" $ "pool" $pool) | fromJson).egress }}
{{- if not ($.Values.networkPolicy).enabled }}
{{- fail (printf "pool %s has egress rules, which need networkPolicy.enabled" $pool) }}
{{- end }}
{{- $_ := set $poolEgress $pool . }}
{{- end }}
{{- end }}
{{- with .Values.networkPolicy }}
{{- if .enabled }}
{{- $monitoring := dict "namespaceSelector" (dict "matchLabels" (dict "kubernetes.io/metadata.name" .monitoringNamespace)) }}
{{- $api := dict "podSelector" (dict "matchLabels" (include "oah.selector" (dict "root" $ "component" "api") | fromYaml)) }}
{{- $names := include "oah.fullname" $ }}
# Only the API and Prometheus may connect to a worker. Other workers' agents may not.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $names }}-worker
  labels: {{ include "oah.labels" (dict "root" $ "component" "worker") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{ include "oah.selector" (dict "root" $ "component" "worker") | nindent 6 }}
    {{- with $poolEgress }}
    # Policies add up, so this one must not select a pool that has its own.
    matchExpressions: [{key: pool, operator: NotIn, values: {{ keys . | sortAlpha | toJson }}}]
    {{- end }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: {{ toJson (list $api $monitoring) }}
      ports: [{port: 8789}]
  egress:
    {{- if .workerEgress }}
    {{- toYaml .workerEgress | nindent 4 }}
    {{- else }}
    - to: [{ipBlock: {cidr: 0.0.0.0/0, except: [169.254.169.254/32]}}]
    - to: [{ipBlock: {cidr: "::/0", except: ["fd00:ec2::254/128"]}}]
    # On Cilium, ipBlock rules do not match pods.
    - to: [{namespaceSelector: {}}]
    # DNS may be node-local, or share the metadata address as on GKE.
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    {{- end }}
{{- range $pool, $egress := $poolEgress }}
{{- $scope := dict "root" $ "component" "worker" "pool" $pool }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "oah.poolName" $scope }}
  labels: {{ include "oah.labels" $scope | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{ include "oah.selector" $scope | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: {{ toJson (list $api $monitoring) }}
      ports: [{port: 8789}]
  egress: {{ toJson $egress }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $names }}-controller
  labels: {{ include "oah.labels" (dict "root" $ "component" "controller") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{ include "oah.selector" (dict "root" $ "component" "controller") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from: {{ toJson (list $monitoring) }}
      ports: [{port: 8788}]
{{- if ($.Values.relay).enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $names }}-relay
  labels: {{ include "oah.labels" (dict "root" $ "component" "relay") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{ include "oah.selector" (dict "root" $ "component" "relay") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from: {{ toJson (list $monitoring) }}
      ports: [{port: 8791}]
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $names }}-api
  labels: {{ include "oah.labels" (dict "root" $ "component" "api") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{ include "oah.selector" (dict "root" $ "component" "api") | nindent 6 }}
  policyTypes: [Ingress]
  ingress: [{ports: [{port: 8787}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $names }}-gateway
  labels: {{ include "oah.labels" (dict "root" $ "component" "gateway") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{ include "oah.selector" (dict "root" $ "component" "gateway") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 4222}]
    - from: {{ toJson (list $monitoring) }}
      ports: [{port: 8222}]
{{- end }}
{{- end }}
