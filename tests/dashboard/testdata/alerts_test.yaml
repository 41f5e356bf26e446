# In each test, only the series labelled "bad" may alert.
rule_files: [../../../packaging/monitoring/alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'dlm_locks_lost_total{job="bad",backend="redis",reason="expired"}', values: 0+0x4 1+0x20}
      - {series: 'dlm_locks_lost_total{job="restart",backend="redis",reason="closed"}', values: 0+1x25}
    alert_rule_test:
      - {alertname: DLMLocksLost, eval_time: 4m}
      - alertname: DLMLocksLost
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: bad, backend: redis, reason: expired, severity: critical}
            exp_annotations: {summary: bad lost a lock on redis (expired)}
      - {alertname: DLMLocksLost, eval_time: 15m}

  - interval: 1m
    input_series:
      - {series: 'dlm_lock_renewal_margin_seconds_bucket{job="bad",backend="redis",le="1.0"}', values: 0+20x10}
      - {series: 'dlm_lock_renewal_margin_seconds_count{job="bad",backend="redis"}', values: 0+1000x10}
      - {series: 'dlm_lock_renewal_margin_seconds_bucket{job="good",backend="redis",le="1"}', values: 0+5x10}
      - {series: 'dlm_lock_renewal_margin_seconds_bucket{job="good",backend="redis",le="10"}', values: 0+1000x10}
      - {series: 'dlm_lock_renewal_margin_seconds_count{job="good",backend="redis"}', values: 0+1000x10}
    alert_rule_test:
      - {alertname: DLMRenewalMarginLow, eval_time: 2m}
      - alertname: DLMRenewalMarginLow
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: bad, backend: redis, severity: warning}
            exp_annotations: {summary: bad renews locks on redis with under a second left}

  - interval: 1m
    input_series:
      - {series: 'dlm_lock_wait_seconds_bucket{job="bad",backend="redis",le="60"}', values: 0+90x20}
      - {series: 'dlm_lock_wait_seconds_count{job="bad",backend="redis"}', values: 0+100x20}
      - {series: 'dlm_lock_wait_seconds_bucket{job="good",backend="redis",le="60"}', values: 0+99x20}
      - {series: 'dlm_lock_wait_seconds_count{job="good",backend="redis"}', values: 0+100x20}
      - {series: 'dlm_lock_wait_seconds_bucket{job="idle",backend="redis",le="60"}', values: 0+0x20}
      - {series: 'dlm_lock_wait_seconds_count{job="idle",backend="redis"}', values: 7+0x20}
    alert_rule_test:
      - {alertname: DLMLongWaits, eval_time: 4m}
      - alertname: DLMLongWaits
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: bad, backend: redis, severity: warning}
            exp_annotations: {summary: bad waits over a minute for locks on redis}

  - interval: 1m
    input_series:
      - {series: 'dlm_locks_waiting{job="bad",backend="redis"}', values: 1+0x20}
      - {series: 'dlm_locks_waiting{job="idle",backend="redis"}', values: 0+0x20}
      - {series: 'dlm_locks_waiting{job="busy",backend="redis"}', values: 9+0x20}
      - {series: 'dlm_lock_wait_seconds_count{job="busy",backend="redis"}', values: 0+1x20}
    alert_rule_test:
      - {alertname: DLMWaitersStuck, eval_time: 14m}
      - alertname: DLMWaitersStuck
        eval_time: 18m
        exp_alerts:
          - exp_labels: {job: bad, backend: redis, severity: warning}
            exp_annotations: {summary: "bad has waiters on redis, and no wait has ended for 15 minutes"}

  - interval: 1m
    input_series:
      - {series: 'dlm_raft_has_leader{instance="bad"}', values: 1 0 0 1}
      - {series: 'dlm_raft_has_leader{instance="election"}', values: 1 1 0 1}
    alert_rule_test:
      - alertname: DLMNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: bad has no Raft leader}
      - {alertname: DLMNoLeader, eval_time: 3m}

  - interval: 1m
    input_series:
      - {series: 'dlm_raft_refusing{instance="bad"}', values: 0 1 1}
      - {series: 'dlm_raft_refusing{instance="starting"}', values: 0 0 1}
    alert_rule_test:
      - alertname: DLMRefusingGrants
        eval_time: 2m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: bad refuses to grant locks}

  - interval: 1m
    input_series:
      - {series: 'dlm_raft_grants_paused_seconds{instance="bad"}', values: 0 86400 86340}
      - {series: 'dlm_raft_grants_paused_seconds{instance="ended"}', values: 0 86400 0}
    alert_rule_test:
      - alertname: DLMGrantsPaused
        eval_time: 2m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations: {summary: bad has paused its grants}

  # The certificate of "renewed" lasts 12 minutes, and is replaced every 8.
  - interval: 1m
    input_series:
      - {series: 'dlm_server_certificate_renewal_timestamp_seconds{instance="bad", setting="peer-ca"}', values: 300x20}
      - {series: 'dlm_server_certificate_expiry_timestamp_seconds{instance="bad", setting="peer-ca"}', values: 720x20}
      - {series: 'dlm_server_certificate_renewal_timestamp_seconds{instance="renewed", setting="tls-cert"}', values: 540x7 1020x7}
      - {series: 'dlm_server_certificate_expiry_timestamp_seconds{instance="renewed", setting="tls-cert"}', values: 720x7 1200x7}
    alert_rule_test:
      - {alertname: DLMCertificateExpiring, eval_time: 4m}
      - alertname: DLMCertificateExpiring
        eval_time: 7m
        exp_alerts:
          - exp_labels: {instance: bad, setting: peer-ca, severity: warning}
            exp_annotations: {summary: bad must renew the certificate of peer-ca}
      - {alertname: DLMCertificateExpired, eval_time: 12m}
      - alertname: DLMCertificateExpired
        eval_time: 13m
        exp_alerts:
          - exp_labels: {instance: bad, setting: peer-ca, severity: critical}
            exp_annotations: {summary: bad has an expired certificate in peer-ca}

  - interval: 1m
    input_series:
      - {series: 'dlm_server_reload_failed{instance="bad", setting="clients-file"}', values: 0 1 1 1 0}
      - {series: 'dlm_server_reload_failed{instance="copying", setting="tls-cert"}', values: 0 0 0 1 0}
    alert_rule_test:
      - alertname: DLMReloadFailed
        eval_time: 3m
        exp_alerts:
          - exp_labels: {instance: bad, setting: clients-file, severity: warning}
            exp_annotations: {summary: bad cannot load the changed files of clients-file}
      - {alertname: DLMReloadFailed, eval_time: 4m}

  # n1 restarts in the third minute, and n2 leads when a lock expires.
  - interval: 1m
    input_series:
      - {series: 'dlm_server_holds_total{job="dlm", instance="n1", outcome="expired"}', values: 4 4 4 0x12}
      - {series: 'dlm_server_holds_total{job="dlm", instance="n2", outcome="expired"}', values: 0x5 1x9}
      - {series: 'dlm_server_holds_total{job="dlm", instance="n2", outcome="released"}', values: 0+50x15}
    alert_rule_test:
      - {alertname: DLMHoldsExpired, eval_time: 5m}
      - alertname: DLMHoldsExpired
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: dlm, severity: warning}
            exp_annotations: {summary: A lock on dlm expired without a release; run dlm history --lost}
      - {alertname: DLMHoldsExpired, eval_time: 13m}

  - interval: 1m
    input_series:
      - {series: 'dlm_server_journal_failing{instance="bad"}', values: 1x7}
      - {series: 'dlm_server_journal_failing{instance="briefly"}', values: 0 0 0 0 1 1 1 0}
    alert_rule_test:
      - alertname: DLMJournalFailing
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations: {summary: bad cannot write its lock history}
