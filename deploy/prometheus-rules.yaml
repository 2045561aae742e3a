# Prometheus alerts, explained in docs/guides/OPERATIONS.md. They expect a job named `trellis` that scrapes one cluster.
groups:
  - name: trellis
    rules:
      - alert: TrellisNodeDown
        expr: up{job="trellis"} == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} does not respond"}
      - alert: TrellisClusterSplit
        expr: trellis_members{state="alive"} < on (job) group_left () count by (job) (up{job="trellis"} == 1)
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} reaches only {{ $value }} members, including itself"}
      - alert: TrellisLinkSlow
        expr: trellis_member_round_trip_seconds > on (job, instance) group_left () 0.8 * trellis_max_round_trip_seconds
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The round trip from {{ $labels.instance }} to {{ $labels.member }} is close to the configured maximum"}
      - alert: TrellisNoQuorum
        expr: rate(trellis_requests_noquorum_total[5m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} refuses requests: too few replicas are available"}
      - alert: TrellisUnderReplicated
        expr: max by (job) (trellis_under_replicated_partitions) > 0
        for: 20m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} of 1024 partitions have had too few copies for 20 minutes"}
      - alert: TrellisMemberNotForgotten
        expr: max by (job) (trellis_members{state="down"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} members have been down for 15 minutes and are still in the ring"}
      - alert: TrellisHintsPending
        expr: trellis_hints_pending > 0 and on (job, instance) trellis_members{state="down"} == 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} cannot deliver {{ $value }} hints to a live member"}
      - alert: TrellisDiskFailed
        expr: trellis_disk_failed == 1
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} cannot write or offload values: its disk is full or has failed"}
      - alert: TrellisDiskLow
        expr: trellis_disk_low == 1
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has too little disk space for blobs"}
      - alert: TrellisBlobsLost
        expr: max by (job) (trellis_blobs_lost) > 0
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} blobs have lost a chunk"}
      - alert: TrellisWritesRefused
        expr: rate(trellis_writes_refused_oom_total[5m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} refuses writes: out of memory"}
      - alert: TrellisMemoryNearLimit
        # A node that evicts keys or moves values to disk is always near its limit, so only its other data counts.
        expr: >-
          trellis_memory_bytes / (trellis_memory_max_bytes > 0) > 0.9
          unless increase(trellis_evicted_keys_total[1h]) > 0
          unless trellis_offloading_enabled == 1
          or trellis_unevictable_bytes / (trellis_memory_max_bytes > 0) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its memory"}
      - alert: TrellisEvicting
        expr: rate(trellis_evicted_keys_total[5m]) > 0
        for: 15m
        labels: {severity: info}
        annotations: {summary: "{{ $labels.instance }} evicts {{ $value | humanize }} keys a second"}
      - alert: TrellisOverloaded
        expr: >-
          rate(trellis_requests_refused_busy_total[5m]) + rate(trellis_connections_refused_total[5m])
          + rate(trellis_accepts_failed_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is overloaded and refuses requests or connections"}
      - alert: TrellisClockOff
        expr: increase(trellis_entries_refused_far_future_total[10m]) > 0
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} receives writes from a member whose clock is ahead"}
      - alert: TrellisLoginsRefused
        expr: increase(trellis_logins_failed_total[5m]) + increase(trellis_logins_refused_too_many_total[5m]) > 20
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has refused {{ $value | humanize }} logins within 5 minutes"}
      - alert: TrellisStrangers
        expr: >-
          increase(trellis_members_refused_unproven_total[10m]) + increase(trellis_native_strangers_refused_total[10m])
          + increase(trellis_gossip_refused_foreign_total[10m]) + increase(trellis_gossip_refused_cluster_total[10m])
          + increase(trellis_gossip_refused_version_total[10m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} refuses nodes of another key, cluster name or version"}
      - alert: TrellisCertificateExpiring
        expr: trellis_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "The certificate or CA of {{ $labels.instance }} has less than 14 days left"}
      - alert: TrellisBackupOverdue
        # A backup also counts as overdue while it runs.
        expr: max by (job) (trellis_backup_overdue_seconds) > 3600
        labels: {severity: warning}
        annotations: {summary: "A scheduled backup is overdue by {{ $value | humanizeDuration }}"}
      - alert: TrellisJobsLate
        expr: histogram_quantile(0.99, rate(trellis_job_lateness_seconds_bucket[5m])) > 3
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} starts 1% of its jobs over {{ $value | humanizeDuration }} late"}
      - alert: TrellisJobBacklog
        expr: trellis_jobs_overdue > 0 and trellis_jobs_overdue_seconds > 60
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has {{ $value }} overdue jobs, the oldest by over a minute"}
      - alert: TrellisDeadJobs
        # A cron job is rescheduled after its last attempt, so only the counter shows its failure.
        expr: >-
          sum by (job) (trellis_jobs{state="dead"}) > 0
          or sum by (job) (increase(trellis_jobs_exhausted_total[1h])) > 0
        labels: {severity: warning}
        annotations: {summary: "{{ $value | humanize }} jobs have failed their last attempt"}
      - alert: TrellisGroupLeaderless
        expr: max by (job, keyspace, shard) (trellis_group_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "Shard {{ $labels.shard }} of keyspace {{ $labels.keyspace }} cannot commit"}
      - alert: TrellisGroupDiskFailed
        expr: max_over_time(trellis_group_disk_failed[1m]) == 1
        labels: {severity: critical}
        annotations: {summary: "A disk error has stopped a replica of {{ $labels.keyspace }} on {{ $labels.instance }}"}
      - alert: TrellisNoFailureTolerated
        # It is also 0 while one of three voters restarts, and always in a cluster of one node.
        expr: >-
          max by (job) (trellis_failures_tolerated) == 0
          and on (job) sum by (job, instance) (trellis_members) > 1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "The strong cluster stops serving if one more voter fails"}
      - alert: TrellisReplicasDiffer
        # A replica that differs from a majority is copied again, and TrellisFilesSetAside then reports it.
        expr: trellis_replicas_differing > 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "The replicas of {{ $value }} shards on {{ $labels.instance }} hold different data"}
      - alert: TrellisFilesSetAside
        expr: trellis_set_aside_folders > 0
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has set aside files, which may hold lost writes"}
      - alert: TrellisTwoClusters
        # An empty cluster joins the older one by itself.
        expr: trellis_other_clusters > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has met another cluster of the same name"}
