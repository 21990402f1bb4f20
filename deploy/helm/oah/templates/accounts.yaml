{{- /* Only the controller gets a token, and only if it scales a pool or uses a Lease. */ -}}
{{- range $component := list "" "-controller" "-worker" }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "oah.fullname" $ }}{{ $component }}
  labels: {{ include "oah.labels" (dict "root" $ "component" "account") | nindent 4 }}
  annotations: {{ mergeOverwrite (dict "argocd.argoproj.io/sync-wave" "-2") (default dict $.Values.serviceAccount.annotations) | toYaml | nindent 4 }}
automountServiceAccountToken: false
{{- end }}
