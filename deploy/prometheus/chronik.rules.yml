# Recording and alert rules for Prometheus. They expect the job name "chronik" (see docs/operations/monitoring.md).
# The annotation "runbook" names the page to follow.
groups:
  - name: chronik-recording
    rules:
      - record: instance:chronik_network_received_bytes:rate5m
        expr: rate(chronik_network_received_bytes_total[5m])
      - record: instance:chronik_network_sent_bytes:rate5m
        expr: rate(chronik_network_sent_bytes_total[5m])
      - record: api:chronik_requests:rate5m
        expr: sum by (api) (rate(chronik_requests_total[5m]))
      - record: api:chronik_request_latency_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (api, le) (rate(chronik_request_latency_seconds_bucket[5m])))
      - record: instance:chronik_wal_fsync_latency_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(chronik_wal_fsync_latency_seconds_bucket[5m])))
      - record: api_phase:chronik_request_phase_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (api, phase, le) (rate(chronik_request_phase_seconds_bucket[5m])))
      - record: group:chronik_consumer_lag_records:sum
        expr: sum by (group) (max by (group, topic) (chronik_consumer_lag_records))
      - record: topic:chronik_topic_log_bytes:sum
        expr: sum by (topic) (chronik_topic_log_bytes)

  - name: chronik-cluster
    rules:
      - alert: ChronikNodeDown
        expr: up{job="chronik"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          runbook: docs/operations/README.md
      - alert: ChronikNoLeader
        expr: max(chronik_problems{code="no_leader"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A node knows no leader of the metadata"
          runbook: docs/operations/no-leader.md
      - alert: ChronikQuorumAtRisk
        expr: max(chronik_problems{code="quorum_at_risk"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The next failure of a node stops the cluster"
          runbook: docs/operations/no-leader.md
      - alert: ChronikPartitionsWithoutLeader
        expr: max(chronik_problems{code="leaderless_partitions"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Clients cannot use some partitions; `chronik partitions --problems` lists them"
          runbook: docs/operations/no-leader.md
      - alert: ChronikBucketFailing
        expr: max(chronik_problems{code=~"remote_failing|remote_unreadable|remote_stuck|remote_behind|remote_not_deleted"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Tiered records cannot be uploaded, read or deleted; `chronik health` says why"
          runbook: docs/guides/tiered-storage.md
      - alert: ChronikBackupNotCollected
        expr: max(chronik_problems{code="backup_not_collected"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Old backups are not deleted from the bucket; `chronik health` says why"
          runbook: docs/operations/backup.md
      - alert: ChronikBucketFillsDisk
        expr: chronik_problems{code="remote_disk_filling"} > 0 and on (instance) predict_linear(chronik_disk_free_bytes[15m], 4 * 3600) < 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Without uploads, the disk of {{ $labels.instance }} is full within four hours; `chronik health` says when"
          runbook: docs/guides/tiered-storage.md
      - alert: ChronikBucketNotOwned
        expr: max(chronik_problems{code="remote_not_owner"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Another cluster has the prefix in the bucket, or its mount is lost, so nothing is uploaded"
          runbook: docs/operations/backup.md
      - alert: ChronikBackupBehind
        expr: max(chronik_problems{code="backup_behind"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The continuous backup is behind; `chronik health` says why"
          runbook: docs/operations/backup.md
      - alert: ChronikFrequentElections
        expr: max(changes(chronik_raft_term[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The metadata's leader changed {{ $value }} times in 15 minutes"
          runbook: docs/operations/slow-elections.md
      - alert: ChronikUnhealthy
        expr: chronik_health_status == 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot serve clients; `chronik health` says why"
          runbook: docs/operations/README.md
      - alert: ChronikDegraded
        expr: max(chronik_health_status) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The cluster needs attention; `chronik health` says why"
          runbook: docs/operations/README.md

  - name: chronik-replication
    rules:
      - alert: ChronikReplicationLag
        expr: chronik_raft_replication_lag_ms > 10000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has been behind the metadata's leader for {{ $value }} ms"
          runbook: docs/operations/replication-lag.md
      - alert: ChronikUnderReplicated
        expr: max(chronik_problems{code="under_replicated_partitions"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Some partitions have replicas that are missing or behind"
          runbook: docs/operations/replication-lag.md

  - name: chronik-consumers
    rules:
      - alert: ChronikConsumerStopped
        expr: max by (group) (chronik_consumer_status) >= 3
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Consumer group {{ $labels.group }} has unread records, and does not get further"
          runbook: docs/operations/consumer-lag.md
      - alert: ChronikConsumerTooSlow
        expr: max by (group) (chronik_consumer_status) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Records arrive faster than consumer group {{ $labels.group }} reads them"
          runbook: docs/operations/consumer-lag.md
      - alert: ChronikOpenDeadLetters
        expr: max by (group) (chronik_share_open_letters) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} has {{ $value }} dead letters that are neither resent nor discarded"
          runbook: docs/operations/queues.md
      # The exception is no label of the alert, because a task that alternates between two would never reach five minutes.
      - alert: ChronikTaskAlwaysFails
        expr: max by (group, topic, task) (chronik_share_failing_task_jobs)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Task {{ $labels.task }} of group {{ $labels.group }} has failed {{ $value }} times in a row
            {{- with printf "chronik_share_failing_task_jobs{group=%q,topic=%q,task=%q}" $labels.group $labels.topic $labels.task | query -}}
            , the last time with {{ . | first | label "exception" }}{{ end }}
          runbook: docs/operations/queues.md
      - alert: ChronikJobsFailing
        expr: max by (group) (chronik_consumer_status) == -1 unless max by (group) (chronik_share_open_letters) > 0 unless max by (group) (chronik_share_failing_task_jobs)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The jobs of group {{ $labels.group }} keep failing; chronik group describe says why"
          runbook: docs/operations/queues.md
      # The deadline follows each schedule's own rule. The value is the time of the last success. A paused schedule has the next alert.
      - alert: ChronikScheduleOverdue
        expr: max by (group) (chronik_schedule_last_success_timestamp_seconds) and max by (group) (chronik_schedule_deadline_timestamp_seconds) < time() unless max by (group) (chronik_consumer_status) == -2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} is overdue; {{ if $value }}its last success was at {{ $value | humanizeTimestamp }}{{ else }}no success is known{{ end }}"
          runbook: docs/guides/schedules.md
      - alert: ChronikGroupStillPaused
        expr: max by (group) (chronik_consumer_status) == -2
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} has been paused for a day"
          runbook: docs/operations/queues.md

  - name: chronik-disk
    rules:
      - alert: ChronikDiskFull
        expr: chronik_wal_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses records: its disk is full"
          runbook: docs/operations/disk-full.md
      - alert: ChronikDiskFullTomorrow
        expr: predict_linear(chronik_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          runbook: docs/operations/disk-full.md
      - alert: ChronikRetentionHeld
        expr: sum by (topic) (chronik_retention_held_bytes) > scalar(min(chronik_disk_free_bytes)) / 10
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Topic {{ $labels.topic }} keeps {{ $value | humanize1024 }}B beyond its retention; `chronik topic describe` says for whom"
          runbook: docs/operations/queues.md
      - alert: ChronikSlowDisk
        expr: instance:chronik_wal_fsync_latency_seconds:p99_5m > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the flushes of {{ $labels.instance }} take longer than {{ $value }} s"
          runbook: docs/operations/high-write-latency.md
      - alert: ChronikDamagedFiles
        expr: chronik_quarantined_replicas > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} replicas with damaged files"
          runbook: docs/operations/disk-lost.md
      - alert: ChronikCompactionFails
        expr: increase(chronik_compaction_failures_total[1h]) > 2 and increase(chronik_compaction_failures_total[1h]) >= increase(chronik_compaction_passes_total[1h])
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot compact {{ $labels.topic }}; its log says why"
          runbook: docs/operations/disk-full.md

  - name: chronik-load
    rules:
      - alert: ChronikProducersSlowedDown
        expr: increase(chronik_producers_paused_total[5m]) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} slows producers down: its disk or its followers are too slow"
          runbook: docs/operations/high-write-latency.md
      - alert: ChronikMemoryShort
        expr: increase(chronik_memory_short_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} used more than three quarters of its memory budget; `chronik memory-stats` says for what"
          runbook: docs/operations/install.md
      - alert: ChronikUnexpectedErrors
        expr: increase(chronik_callback_errors_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} logged an unexpected error. This is a bug: report the traceback"
          runbook: docs/operations/README.md
