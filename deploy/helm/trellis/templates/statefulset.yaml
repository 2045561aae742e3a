{{- $scheme := include "trellis.tlsSecret" . | empty | ternary "HTTP" "HTTPS" }}
{{- $preStopSeconds := add 10 .Values.timeouts.safeToStopSeconds }}
{{- $needsZone := eq .Values.spread.zones "required" }}
{{- $pods := dict "matchLabels" (include "trellis.nodeLabels" . | fromYaml) }}
{{- $machines := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $pods }}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $apart := $affinity.podAntiAffinity | default dict }}
{{- $kind := print .Values.spread.machines "DuringSchedulingIgnoredDuringExecution" }}
{{- $preference := dict "weight" 100 "podAffinityTerm" $machines }}
{{- $term := eq .Values.spread.machines "required" | ternary $machines $preference }}
{{- $_ := set $affinity "podAntiAffinity" (set $apart $kind (append (get $apart $kind | default list) $term)) }}
{{- $backup := .Values.backup | default dict }}
{{- $s3 := $backup.s3 | default dict }}
{{- include "trellis.checkMemory" . }}
{{- $checksum := dict "checksum/config" (include "trellis.config" . | sha256sum) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "trellis.name" . | quote }}
  labels: {{- include "trellis.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "trellis.name" . }}-nodes
  replicas: {{ .Values.replicas }}
  # With ordered startup, the first pod would wait for ever for its seeds, which start only once it is ready.
  # Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector: {{ toJson $pods }}
  template:
    metadata:
      labels: {{ merge (include "trellis.nodeLabels" . | fromYaml) (.Values.podLabels | default dict) | toJson }}
      annotations: {{ merge $checksum .Values.podAnnotations | toJson }}
    spec:
      {{- include "trellis.pod" . | nindent 6 }}
      {{- with include "trellis.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # The time of preStop, and 15 s for the node, which exits within 10 s.
      terminationGracePeriodSeconds: {{ add $preStopSeconds 15 }}
      affinity: {{ toJson $affinity }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ $needsZone | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector: {{ toJson $pods }}
      containers:
        - name: trellis
          {{- include "trellis.container" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              if [ -z "$ZONE" ]; then
                  echo 'this pod has no topology.kubernetes.io/zone label, so the node does not know its zone' >&2
                  {{- if $needsZone }}
                  exit 2
                  {{- end }}
              fi
              exec trellis --config /etc/trellis/config/trellis.toml ${ZONE:+--zone "$ZONE"}
          env:
            - name: TRELLIS_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Clients can verify a name against the certificate. The full name is in the pod's /etc/hosts, so the node
            # resolves it before DNS does.
            - name: TRELLIS_ADVERTISE
              value: $(TRELLIS_NODE_ID).{{ include "trellis.domain" . }}
            # Kubernetes copies this label from the machine when it schedules the pod.
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- with .Values.mode }}
            # Set only on request, because a node reports a mode that differs from its cluster's as a problem.
            - {name: TRELLIS_MODE, value: {{ quote . }}}
            {{- end }}
            # Settings that older images lack are variables, because an unknown key in the file stops a node.
            - {name: TRELLIS_PREVIOUS_PASSWORD_FILE, value: /etc/trellis/auth/previous-password}
            {{- if .Values.sentinel.enabled }}
            - {name: TRELLIS_REPLICA_PORT, value: "6380"}
            {{- if not (hasKey (.Values.config | default dict) "cluster-commands") }}
            - {name: TRELLIS_CLUSTER_COMMANDS, value: "off"}
            {{- end }}
            {{- end }}
            {{- if $backup.every }}
            {{- if $s3.bucket }}
            - name: TRELLIS_BACKUP_DIR
              value: {{ printf "s3://%s/%s" $s3.bucket ($s3.prefix | default "" | trimAll "/") | quote }}
            {{- else }}
            {{- $_ := required "for backup.every, set backup.claimName or backup.s3.bucket" $backup.claimName }}
            - {name: TRELLIS_BACKUP_DIR, value: /var/lib/trellis-backups}
            {{- end }}
            - {name: TRELLIS_BACKUP_EVERY, value: {{ quote $backup.every }}}
            - {name: TRELLIS_BACKUP_KEEP, value: {{ $backup.keep | default 7 | int | quote }}}
            {{- end }}
            {{- with $s3.region }}
            - {name: AWS_REGION, value: {{ quote . }}}
            {{- end }}
            {{- with $s3.endpoint }}
            - {name: AWS_ENDPOINT_URL_S3, value: {{ quote . }}}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- with $s3.secretName }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports:
            {{- range $name, $port := include "trellis.clientPorts" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: gossip, containerPort: 5000, protocol: UDP}
            - {name: admin, containerPort: 15000}
            {{- if .Values.sentinel.enabled }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          resources: {{ .Values.resources | default dict | toJson }}
          startupProbe:
            httpGet: {path: /health/live, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: {{ div .Values.timeouts.startupSeconds 2 }}
          # A separate grace period keeps a hung node from getting the full time of preStop.
          livenessProbe:
            httpGet: {path: /health/live, port: admin, scheme: {{ $scheme }}}
            timeoutSeconds: 3
            terminationGracePeriodSeconds: 15
          readinessProbe:
            httpGet: {path: /health/ready, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 3
          lifecycle:
            preStop:
              exec:
                # Keep serving for 10 s, while the pod is removed from the services' endpoints. Then wait until the
                # node is safe to stop. The previous pod being ready is not enough.
                command:
                  - timeout
                  - {{ quote $preStopSeconds }}
                  - sh
                  - -c
                  - |
                    sleep 10
                    until trellis-cli localhost:5000 {{ include "trellis.login" . }} status --json |
                        grep -q '"safe_to_stop": *true'; do sleep 1; done
          volumeMounts:
            - {name: data, mountPath: /var/lib/trellis}
            {{- include "trellis.mounts" . | nindent 12 }}
            {{- if $backup.claimName }}
            - {name: backups, mountPath: /var/lib/trellis-backups}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- include "trellis.volumes" (dict "root" . "optional" false) | nindent 8 }}
        {{- with $backup.claimName }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
