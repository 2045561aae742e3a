{{/*
The configuration file, except its seeds. It must not depend on `replicas`, or scaling would restart every pod.
Values are written as JSON, which TOML accepts, because `toToml` turns the integers of a values file into floats.
*/}}
{{- define "trellis.config" -}}
{{- $config := .Values.config | default dict -}}
{{- $reserved := list "port" "host" "advertise" "admin-port" "sentinel-port" "node-id" "zone" "seeds" "data-dir" -}}
{{- $reserved = append $reserved "replica-port" -}}
{{- $secrets := list "password-file" "cluster-key-file" "users-file" "tls-cert" "tls-key" "tls-ca" -}}
{{- $backups := list "backup-dir" "backup-every" "backup-keep" -}}
{{- range concat $reserved $secrets $backups (list "require-join" "keyspace" "mode" "previous-password-file") }}
{{- if hasKey $config . }}{{ fail (printf "config.%s is set by the chart: see values.yaml" .) }}{{ end }}
{{- end }}
{{- if eq (.Values.mode | default "") "strong" }}
{{- if regexMatch "^[0.]+[MGTP]" .Values.persistence.size }}
{{- fail "mode strong needs a persistent volume: set persistence.size above 0" }}
{{- end }}
{{- if eq (get $config "eviction" | toString | lower) "disk" }}
{{- fail "mode strong keeps all values in memory: config.eviction cannot be disk" }}
{{- end }}
{{- end -}}
port = 5000
host = "0.0.0.0"
require-join = true
data-dir = "/var/lib/trellis"
password-file = "/etc/trellis/auth/password"
cluster-key-file = "/etc/trellis/auth/cluster.key"
{{- if .Values.auth.usersFile }}
users-file = "/etc/trellis/auth/users.toml"
{{- end }}
{{- if include "trellis.tlsSecret" . }}
tls-cert = "/etc/trellis/tls/tls.crt"
tls-key = "/etc/trellis/tls/tls.key"
tls-ca = "/etc/trellis/tls/ca.crt"
{{- else }}
{{- $config = omit $config "insecure" }}
insecure = true
{{- end }}
{{- if .Values.sentinel.enabled }}
sentinel-port = 26379
{{- end }}
{{- include "trellis.table" (omit $config "commands") }}
{{- with $config.commands }}

[commands]
{{- include "trellis.table" . }}
{{- end }}
{{- range .Values.keyspaces }}

[[keyspace]]
{{- include "trellis.table" . }}
{{- end }}
{{- end }}

{{/*
In strong mode the seeds name each pod. The service omits a pending pod, so empty nodes would form a cluster without
waiting for the one that has the data. Gossip uses at most 64 seeds, and further pods join through those.

A node starts a cluster alone only if its seed resolves to itself at startup, as its pod's own name does.
*/}}
{{- define "trellis.seeds" -}}
{{- $service := print (include "trellis.domain" .) ":5000" -}}
{{- $seeds := list -}}
{{- if or (eq (.Values.mode | default "") "strong") (eq (int .Values.replicas) 1) -}}
{{- range until (min .Values.replicas 64 | int) -}}
{{- $seeds = append $seeds (printf "%s-%d.%s" (include "trellis.name" $) . $service) -}}
{{- end -}}
{{- end -}}
{{- $seeds | default (list $service) | toJson -}}
{{- end }}

{{/* The number of voters of each Raft group. */}}
{{- define "trellis.voters" -}}
{{- $factor := dig "replication-factor" 3 (.Values.config | default dict) | toString | lower -}}
{{- min .Values.replicas 7 (eq $factor "all" | ternary 7 $factor) -}}
{{- end }}

{{- define "trellis.table" -}}
{{- range $key, $value := . }}
{{ toJson $key }} = {{ toJson $value }}
{{- end }}
{{- end }}

{{/* The bytes in `size`, by the factors in `units`. 0 for an unknown form, which the node or Kubernetes then judges. */}}
{{- define "trellis.bytes" -}}
{{- $number := regexFind "^[0-9.]+([eE][+-]?[0-9]+)?" .size -}}
{{- mulf (float64 $number) (trimPrefix $number .size | trim | get .units | default 0) | int64 -}}
{{- end }}

{{/* Resident memory can reach twice max-memory. The node warns at the same ratio. */}}
{{- define "trellis.checkMemory" -}}
{{- $max := get (.Values.config | default dict) "max-memory" | toString }}
{{- $limit := ((.Values.resources).limits).memory | toString }}
{{- $nodeUnits := dict "" 1 "b" 1 "k" 1e3 "m" 1e6 "g" 1e9 }}
{{- $podUnits := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 }}
{{- range $prefix, $factor := dict "K" 0x400 "M" 0x100000 "G" 0x40000000 "T" 0x10000000000 }}
{{- $_ := set $podUnits (print $prefix "i") $factor }}
{{- range list "b" "i" "ib" }}{{ $_ := set $nodeUnits (print (lower $prefix) .) $factor }}{{ end }}
{{- end }}
{{- $needed := mul 2 (include "trellis.bytes" (dict "size" (lower $max) "units" $nodeUnits)) }}
{{- $allowed := include "trellis.bytes" (dict "size" $limit "units" $podUnits) | int64 }}
{{- if and $allowed (lt $allowed $needed) }}
{{- $advice := printf "raise it to at least %dMi, or lower max-memory" (div (add $needed 0xfffff) 0x100000) }}
{{- fail (printf "resources.limits.memory (%s) is too small for config.max-memory (%s): %s" $limit $max $advice) }}
{{- end }}
{{- end }}
