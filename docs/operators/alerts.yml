groups:
  - name: locks
    rules:
      - alert: LockStoreUnavailable
        expr: sum by (store) (rate(lock_requests_total{outcome="unavailable"}[5m])) > 0
        for: 2m
        annotations:
          summary: "Requests for locks fail, because {{ $labels.store }} does not reply"
      - alert: LocksLost
        # `increase` does not see the first loss, with which the counter begins.
        expr: >
          sum by (lock, cause) (
            increase(lock_losses_total{cause=~"expired|taken"}[10m]) > 0
            or lock_losses_total{cause=~"expired|taken"} unless lock_losses_total offset 10m
          ) > 0
        annotations:
          summary: "Holders of {{ $labels.lock }} were stopped: {{ $labels.cause }}"
      - alert: LockRenewalsFail
        # A routine renewal that fails is not counted, so a short restart of the store does not raise this alert.
        expr: sum by (store) (rate(lock_renewals_total{outcome="failed"}[5m])) > 0
        for: 1m
        annotations:
          summary: "Leases in {{ $labels.store }} cannot be renewed"
      - alert: LockQueueGrows
        expr: sum by (lock) (lock_waiting) > 100 and deriv((sum by (lock) (lock_waiting))[10m:1m]) > 0
        for: 10m
        annotations:
          summary: "More and more callers wait for {{ $labels.lock }}"
      - alert: LockHeldTooLong
        # Jobs and leaders hold their locks for long by design. If other locks of yours do, add them to the pattern.
        expr: >
          sum by (lock) (lock_held{lock!~"<leader>|<job>|<job>:<due>"}) > 0
          and sum by (lock) (increase(lock_requests_total{outcome="granted"}[10m])) == 0
          unless on (lock) (lock_leader_candidates or lock_job_overdue_timestamp_seconds)
        for: 10m
        annotations:
          summary: "{{ $labels.lock }} has been held for more than ten minutes"
      - alert: LockJobOverdue
        expr: time() - max by (lock) (lock_job_overdue_timestamp_seconds) > 14 * 60
        # Short, because each restart of the only instance would begin this time anew.
        for: 1m
        annotations:
          summary: "The job {{ $labels.lock }} has not succeeded in time"
