{{- $labels := include "oah.labels" (dict "root" . "component" "metrics") }}
{{- $runbooks := "docs/how-to/runbooks.md" }}
{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "oah.fullname" $ }}
  labels:
    {{- $labels | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ default $.Chart.Name $.Values.nameOverride }}
      app.kubernetes.io/instance: {{ $.Release.Name | quote }}
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .interval }}
      relabelings:
        - {action: replace, targetLabel: oah_deployment, replacement: "{{ $.Release.Namespace }}/{{ $.Release.Name }}"}
      {{- $services := list }}
      {{- range $pool := keys $.Values.pools | sortAlpha }}
      {{- $scope := dict "root" $ "pool" $pool }}
      {{- if (include "oah.pool" $scope | fromJson).singleUse }}
      {{- $services = append $services (include "oah.poolName" $scope) }}
      {{- end }}
      {{- end }}
      {{- if and .trimSingleUse $services }}
      # Mark the series that a shipped rule or dashboard reads, and drop the others of single-use pods.
      metricRelabelings:
        - action: replace
          sourceLabels: [__name__]
          regex: {{ $.Files.Get "files/used-series.txt" | trim | replace "\n" "|" | quote }}
          targetLabel: __tmp_used
          replacement: used
        - {action: drop, sourceLabels: [service, __tmp_used], regex: "({{ join "|" $services }});"}
        - {action: labeldrop, regex: __tmp_used}
      {{- end }}
{{- end }}
{{- end }}
{{- with .Values.metrics.rules }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "oah.fullname" $ }}
  labels:
    {{- $labels | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $panels := printf "%s/d/oah-" (.grafanaUrl | default "" | trimSuffix "/") }}
  {{- $.Files.Get "files/rules.yml" | replace "/d/oah-" $panels | replace $runbooks (.runbookUrl | default $runbooks) | nindent 2 }}
{{- end }}
{{- end }}
{{- with $dashboards := .Values.metrics.dashboards }}
{{- if .enabled }}
{{- /* Together, the dashboards exceed the annotation into which `kubectl apply` copies an object. */}}
{{- range $path, $_ := $.Files.Glob "files/dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "oah.fullname" $ }}-dashboard-{{ base $path | trimSuffix ".json" }}
  labels:
    {{- $labels | nindent 4 }}
    {{- with $dashboards.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
data:
  {{ base $path }}: |-
    {{- $.Files.Get $path | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
