# Alerts for Prometheus. Clusters are told apart by the label `namespace`; a single one needs none.
groups:
  - name: sheaf-cluster
    rules:
      # None at all, or one of several that was there within a day.
      - alert: SheafCoordinatorGone
        expr: |
          absent(sheaf_term)
          or (group by (namespace) (last_over_time(sheaf_term[1d])) unless on (namespace) sheaf_term) and on () sheaf_term
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "A coordinator sends no metrics"
          description: "Look at its log and at its agent. Exit code 70 is a full disk. Jobs go on when it is back."
      - alert: SheafProcessDown
        expr: up{job=~"sheaf|sheaf-serve"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Look at its log. Exit code 2 or 4 is a wrong option, a used token or a certificate that has ended."
      - alert: SheafWorkWithoutWorkers
        expr: sum by (namespace) (sheaf_work_waiting) > 0 and sum by (namespace) (sheaf_workers{state="active"}) == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Work waits and there is no worker"
          description: "Look at the scaler, the cloud's capacity and the workers' certificate."
      - alert: SheafJobsQueued
        expr: sum by (namespace) (sheaf_jobs{state="queued"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The queue has not been empty for an hour"
          description: "`sheaf jobs list` says why each job waits."
      - alert: SheafJobFailed
        expr: sum by (namespace) (increase(sheaf_jobs_ended_total{outcome="failed"}[30m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A job has failed"
          description: "`sheaf jobs list` names it, `sheaf jobs show` has the error."
      - alert: SheafWorkersLost
        expr: sum by (namespace) (increase(sheaf_workers_left_total{reason!="drained"}[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "Workers go without draining"
          description: "Look for kills for lack of memory, and at the log of sheaf-spot-watch."
      - alert: SheafWorkerCutOff
        expr: sheaf_connected == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs and is in no cluster"
          description: "Its log says whether the coordinator is out of reach or refuses it."
      - alert: SheafWorkersSpill
        expr: sum by (namespace) (sheaf_spilled_bytes) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "Shards do not fit in memory"
          description: "Training is faster with more workers or more --memory."
      - alert: SheafLogSlow
        expr: histogram_quantile(0.9, sum by (namespace, le) (rate(sheaf_log_write_seconds_bucket[5m]))) > 0.3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The durable log is slow to write"
          description: "Give the coordinator's --state a faster disk."
  - name: sheaf-models
    rules:
      - alert: SheafServeErrors
        expr: |
          sum by (namespace, model) (rate(sheaf_serve_requests_total{code=~"5.."}[5m]))
          / sum by (namespace, model) (rate(sheaf_serve_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Over 1 % of the requests to {{ $labels.model }} fail"
          description: "Look at the servers' logs. If it began with a new version, roll that back."
      - alert: SheafServeSlow
        expr: histogram_quantile(0.99, sum by (namespace, model, le) (rate(sheaf_serve_request_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Over 1 % of the requests to {{ $labels.model }} take more than 250 ms"
          description: "Add servers, or raise this limit if clients send large batches."
      - alert: SheafServersDisagree
        expr: max by (namespace, model) (sheaf_serve_model_version) != min by (namespace, model) (sheaf_serve_model_version)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Servers answer by different versions of {{ $labels.model }}"
          description: "One has not followed the alias. Look at its log and its access to the store."
      - alert: SheafModelOutOfLimits
        expr: max by (namespace, model) (sheaf_monitor_limits_broken) > 0
        labels: {severity: warning}
        annotations:
          summary: "The model {{ $labels.model }} is outside its limits"
          description: "The dashboard has the figures by column. Mend the data, or train again."
      - alert: SheafModelUnwatched
        expr: time() - max by (namespace, model) (sheaf_monitor_timestamp_seconds) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The model {{ $labels.model }} has not been measured for two days"
          description: "See whether rows still come, and whether what measures them still runs."
      # A series may be born at 1, which increase() does not see.
      - alert: SheafTriggerRefused
        expr: |
          increase(sheaf_trigger_firings_total{outcome="refused"}[30m]) > 0
          or (sheaf_trigger_firings_total{outcome="refused"} > 0 unless last_over_time(sheaf_trigger_firings_total{outcome="refused"}[1d] offset 30m))
        labels: {severity: warning}
        annotations:
          summary: "The job of the trigger {{ $labels.trigger }} was refused"
          description: "Look at the coordinator's log, and try the job with `sheaf plan`."
      - alert: SheafWebhookFails
        expr: |
          increase(sheaf_alerts_total{outcome="failed"}[30m]) > 0
          or (sheaf_alerts_total{outcome="failed"} > 0 unless last_over_time(sheaf_alerts_total{outcome="failed"}[1d] offset 30m))
        labels: {severity: warning}
        annotations:
          summary: "An alert did not reach its webhook"
          description: "Look at the coordinator's log and at the webhook's address."
