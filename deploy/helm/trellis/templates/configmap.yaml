apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "trellis.name" . | quote }}
  labels: {{- include "trellis.labels" . | nindent 4 }}
data:
  trellis.toml: | {{- include "trellis.config" . | nindent 4 }}
