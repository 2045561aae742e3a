apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "trellis.name" . | quote }}
  labels: {{- include "trellis.labels" . | nindent 4 }}
data:
  # Tells the drain job whether a change removes pods.
  replicas: {{ quote .Values.replicas }}
  trellis.toml: |
    seeds = {{ include "trellis.seeds" . }}
    {{- include "trellis.config" . | nindent 4 }}
