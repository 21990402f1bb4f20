{{- /*
The spec of every pod that runs OAH. `.of` holds the role's values. `.role` names a template that renders the role's own
part as YAML: fields of the pod, and those of its container under `container`. They replace the defaults below. The
values' env, initContainers, volumes and volumeMounts then follow the role's own.
*/ -}}
{{- define "oah.podSpec" -}}
{{- $role := include .role . | fromYaml -}}
{{- $pod := include "oah.podDefaults" . | fromYaml -}}
{{- with or $role.Error $pod.Error }}{{ fail . }}{{ end -}}
{{- $container := $pod.container -}}
{{- range $field, $value := $role.container }}{{ $_ := set $container $field $value }}{{ end -}}
{{- range $field, $value := $role }}{{ $_ := set $pod $field $value }}{{ end -}}
{{- include "oah.append" (list $container "env" (include "oah.env" .of.env | fromJsonArray)) -}}
{{- include "oah.append" (list $container "volumeMounts" .of.volumeMounts) -}}
{{- include "oah.append" (list $pod "volumes" .of.volumes) -}}
{{- include "oah.append" (list $pod "initContainers" .of.initContainers) -}}
{{- set (omit $pod "container") "containers" (list $container) | toYaml -}}
{{- end -}}

{{- /* Extend a list in a dictionary. The arguments are the dictionary, the key and the new items. */ -}}
{{- define "oah.append" -}}
{{- $target := index . 0 -}}
{{- $key := index . 1 -}}
{{- with index . 2 }}{{ $_ := set $target $key (concat (get $target $key | default list) .) }}{{ end -}}
{{- end -}}

{{- /* Convert a map to a sorted env list, as JSON. A value is a scalar or `{valueFrom: …}`. */ -}}
{{- define "oah.env" -}}
{{- $env := list -}}
{{- range $name, $value := . -}}
{{- $source := ternary $value (dict "value" (include "oah.text" $value)) (kindIs "map" $value) -}}
{{- $env = append $env (set (deepCopy $source) "name" $name) -}}
{{- end -}}
{{- toJson $env -}}
{{- end -}}

{{- define "oah.listenAddress" -}}
{{ default "0.0.0.0" .root.Values.listenAddress | quote }}
{{- end -}}

{{- /* A role that reads or writes blobs sets `.blobs`. */ -}}
{{- define "oah.podDefaults" -}}
{{- $shared := and .blobs .root.Values.sharedStorage.enabled -}}
serviceAccountName: {{ include "oah.fullname" .root }}
automountServiceAccountToken: false
{{- if hasKey .of "terminationGraceSeconds" }}
terminationGracePeriodSeconds: {{ toJson .of.terminationGraceSeconds }}
{{- end }}
{{ include "oah.unprivileged" .root }}
{{ include "oah.placement" . }}
container:
  name: {{ .component }}
  image: {{ include "oah.image" .root }}
  imagePullPolicy: {{ .root.Values.image.pullPolicy }}
  envFrom:
    - configMapRef: {name: {{ include "oah.fullname" .root }}}
    - secretRef: {name: {{ include "oah.secret" .root }}}
    {{- with .of.envFrom }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- include "oah.confined" . | nindent 2 }}
  resources: {{ toJson .of.resources }}
  volumeMounts:
    - {name: data, mountPath: /var/lib/oah}
    - {name: tmp, mountPath: /tmp}
    {{- if $shared }}
    - {name: shared, mountPath: /var/lib/oah-shared}
    {{- end }}
volumes:
  - {name: data, emptyDir: {}}
  - {name: tmp, emptyDir: {}}
  {{- if $shared }}
  - {name: shared, persistentVolumeClaim: {claimName: {{ include "oah.sharedClaim" .root }}}}
  {{- end }}
{{- end -}}
