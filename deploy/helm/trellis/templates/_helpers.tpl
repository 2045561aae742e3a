{{- define "trellis.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,50}[a-z0-9])?$" $name) -}}
{{- fail "the name must be a DNS label of up to 52 characters that starts with a letter: set fullnameOverride" -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The name of the headless service. Each pod has a name below it. */}}
{{- define "trellis.domain" -}}
{{ include "trellis.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "trellis.labels" -}}
app.kubernetes.io/name: trellis
app.kubernetes.io/instance: {{ include "trellis.name" . | quote }}
{{- end }}

{{/* Selects the nodes, and not the pods of the hooks. */}}
{{- define "trellis.nodeLabels" -}}
{{ include "trellis.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* The options with which trellis-cli logs in from a pod. */}}
{{- define "trellis.login" -}}
--password-file /etc/trellis/auth/password
{{- if .Values.tls.secretName }} --tls-ca /etc/trellis/tls/ca.crt{{ end }}
{{- with get (.Values.config | default dict) "cluster-name" }} --cluster-name={{ . }}{{ end }}
{{- end }}

{{/* The settings that the nodes and the hooks share. */}}
{{- define "trellis.pod" -}}
# Otherwise a service named `trellis` sets TRELLIS_PORT to a value that is not a port number.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "trellis.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "trellis.secretMounts" -}}
- {name: auth, mountPath: /etc/trellis/auth, readOnly: true}
{{- if .Values.tls.secretName }}
- {name: tls, mountPath: /etc/trellis/tls, readOnly: true}
{{- end }}
{{- end }}

{{- define "trellis.secretVolumes" -}}
- name: auth
  secret:
    secretName: {{ .Values.auth.secretName | default (include "trellis.name" .) | quote }}
    defaultMode: 288 # 0440
{{- with .Values.tls.secretName }}
- name: tls
  secret:
    secretName: {{ quote . }}
    defaultMode: 288 # 0440
{{- end }}
{{- end }}

{{/* The TCP ports for clients, by name. */}}
{{- define "trellis.clientPorts" -}}
clients: 5000
{{- range $name := list "memcached" "grpc" }}
{{- with get ($.Values.config | default dict) (print $name "-port") }}
{{ $name }}: {{ . }}
{{- end }}
{{- end }}
{{- end }}
