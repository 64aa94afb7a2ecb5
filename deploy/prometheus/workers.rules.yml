# For nodes with several workers. Scrape the supervisor's port: docs/operations/workers.md.
groups:
  - name: chronik-workers
    rules:
      - alert: ChronikWorkerDown
        expr: chronik_worker_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Worker {{ $labels.worker }} of {{ $labels.instance }} does not serve clients"
          runbook: docs/operations/workers.md
      - alert: ChronikWorkerMemoryHigh
        expr: chronik_worker_memory_bytes / chronik_worker_memory_limit_bytes > 0.85
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} of {{ $labels.instance }} uses more than 85 % of its memory limit"
          runbook: docs/operations/workers.md
      - alert: ChronikWorkersMemoryHigh
        expr: sum without (worker) (chronik_worker_memory_bytes) / chronik_workers_memory_limit_bytes > 0.85
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The workers of {{ $labels.instance }} use more than 85 % of their total memory limit"
          runbook: docs/operations/workers.md
      - alert: ChronikWorkerCpuHigh
        expr: chronik_worker_cpu_ratio > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} of {{ $labels.instance }} uses more than 80 % of a core"
          runbook: docs/operations/workers.md
      - alert: ChronikWorkerErrors
        expr: sum by (instance, worker) (rate(chronik_request_errors_total{worker!=""}[5m])) / sum by (instance, worker) (rate(chronik_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} of {{ $labels.instance }} fails more than 5 % of its requests"
          runbook: docs/operations/workers.md
      - alert: ChronikWorkerSlow
        expr: chronik_worker_response_seconds > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} of {{ $labels.instance }} needs more than 2000 ms for a Produce request"
          runbook: docs/operations/workers.md
      - alert: ChronikWorkerRestarts
        expr: sum by (instance) (increase(chronik_worker_restarts_total[1h])) > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The workers of {{ $labels.instance }} were restarted more than 10 times in an hour"
          runbook: docs/operations/workers.md
      - alert: ChronikWorkerIpcFailures
        expr: sum without (error) (rate(chronik_worker_ipc_errors_total[5m])) / rate(chronik_worker_ipc_messages_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} of {{ $labels.instance }} fails more than 10 % of the messages of its supervisor"
          runbook: docs/operations/workers.md
