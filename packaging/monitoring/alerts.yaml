# Prometheus alert rules. Each alert has a section in docs/troubleshooting.md.
groups:
  - name: dlm
    rules:
      - alert: DLMLocksLost
        expr: sum by (job, backend, reason) (increase(dlm_locks_lost_total{reason!="closed"}[5m])) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} lost a lock on {{ $labels.backend }} ({{ $labels.reason }})"

      # Prometheus 3 stores the bound "1" as "1.0".
      - alert: DLMRenewalMarginLow
        expr: |
          sum by (job, backend) (rate(dlm_lock_renewal_margin_seconds_bucket{le=~"1([.]0)?"}[5m]))
            / sum by (job, backend) (rate(dlm_lock_renewal_margin_seconds_count[5m])) > 0.01
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} renews locks on {{ $labels.backend }} with under a second left"

      - alert: DLMLongWaits
        expr: |
          sum by (job, backend) (rate(dlm_lock_wait_seconds_bucket{le=~"60([.]0)?"}[15m]))
            / sum by (job, backend) (rate(dlm_lock_wait_seconds_count[15m])) < 0.95
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} waits over a minute for locks on {{ $labels.backend }}"

      # The histogram counts a wait only when it ends.
      - alert: DLMWaitersStuck
        expr: |
          sum by (job, backend, class) (dlm_locks_waiting) > 0
            unless sum by (job, backend, class) (rate(dlm_lock_wait_seconds_count[5m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has waiters on {{ $labels.backend }}, and no wait has ended for 15 minutes"

      - alert: DLMNoLeader
        expr: dlm_raft_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no Raft leader"

      - alert: DLMRefusingGrants
        expr: dlm_raft_refusing == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses to grant locks"

      - alert: DLMGrantsPaused
        expr: dlm_raft_grants_paused_seconds > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has paused its grants"

      # The node sets the renewal time by the certificate's lifetime, so short-lived ones do not always fire.
      - alert: DLMCertificateExpiring
        expr: dlm_server_certificate_renewal_timestamp_seconds <= time()
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} must renew the certificate of {{ $labels.setting }}"

      - alert: DLMCertificateExpired
        expr: dlm_server_certificate_expiry_timestamp_seconds < time()
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has an expired certificate in {{ $labels.setting }}"

      - alert: DLMReloadFailed
        expr: dlm_server_reload_failed == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot load the changed files of {{ $labels.setting }}"

      # Only a node that leads counts, so the sum has each hold once.
      - alert: DLMHoldsExpired
        expr: sum by (job) (increase(dlm_server_holds_total{outcome="expired"}[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "A lock on {{ $labels.job }} expired without a release; run dlm history --lost"

      - alert: DLMJournalFailing
        expr: dlm_server_journal_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write its lock history"
