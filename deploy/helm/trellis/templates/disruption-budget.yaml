apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "trellis.name" . | quote }}
  labels: {{- include "trellis.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "trellis.nodeLabels" . | nindent 6 }}
