# For `promtool test rules`: every alert, silent and firing. Series have a value a minute.
rule_files: [rules.yaml]
tests:
  - name: SheafCoordinatorGone
    interval: 1m
    input_series:
      - {series: 'sheaf_term{namespace="a"}', values: 1x10 stale}
      - {series: 'sheaf_term{namespace="b"}', values: 1x20 stale}
    alert_rule_test:
      - {eval_time: 12m, alertname: SheafCoordinatorGone, exp_alerts: []}
      - eval_time: 15m
        alertname: SheafCoordinatorGone
        exp_alerts:
          - exp_labels: {namespace: a, severity: critical}
            exp_annotations:
              summary: "A coordinator sends no metrics"
              description: "Look at its log and at its agent. Exit code 70 is a full disk. Jobs go on when it is back."
      - eval_time: 25m
        alertname: SheafCoordinatorGone
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "A coordinator sends no metrics"
              description: "Look at its log and at its agent. Exit code 70 is a full disk. Jobs go on when it is back."
  - name: SheafProcessDown
    interval: 1m
    input_series:
      - {series: 'up{job="sheaf",instance="w1"}', values: 1x5 0x20}
      - {series: 'up{job="other"}', values: 0x25}
    alert_rule_test:
      - {eval_time: 8m, alertname: SheafProcessDown, exp_alerts: []}
      - eval_time: 12m
        alertname: SheafProcessDown
        exp_alerts:
          - exp_labels: {job: sheaf, instance: w1, severity: warning}
            exp_annotations:
              summary: "w1 does not answer"
              description: "Look at its log. Exit code 2 or 4 is a wrong option, a used token or a certificate that has ended."
  - name: SheafWorkWithoutWorkers
    interval: 1m
    input_series:
      - {series: 'sheaf_work_waiting', values: 0x15 1x30}
      - {series: 'sheaf_workers{state="active"}', values: 0x30 1x15}
    alert_rule_test:
      - {eval_time: 20m, alertname: SheafWorkWithoutWorkers, exp_alerts: []}
      - eval_time: 27m
        alertname: SheafWorkWithoutWorkers
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "Work waits and there is no worker"
              description: "Look at the scaler, the cloud's capacity and the workers' certificate."
      - {eval_time: 32m, alertname: SheafWorkWithoutWorkers, exp_alerts: []}
  - name: SheafJobsQueued
    interval: 1m
    input_series:
      - {series: 'sheaf_jobs{state="queued"}', values: 2x70}
    alert_rule_test:
      - {eval_time: 59m, alertname: SheafJobsQueued, exp_alerts: []}
      - eval_time: 61m
        alertname: SheafJobsQueued
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "The queue has not been empty for an hour"
              description: "`sheaf jobs list` says why each job waits."
  - name: SheafJobFailed
    interval: 1m
    input_series:
      - {series: 'sheaf_jobs_ended_total{outcome="failed"}', values: 0x10 1x50}
      - {series: 'sheaf_jobs_ended_total{outcome="succeeded"}', values: 0+1x60}
    alert_rule_test:
      - {eval_time: 9m, alertname: SheafJobFailed, exp_alerts: []}
      - eval_time: 12m
        alertname: SheafJobFailed
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A job has failed"
              description: "`sheaf jobs list` names it, `sheaf jobs show` has the error."
      - {eval_time: 50m, alertname: SheafJobFailed, exp_alerts: []}
  - name: SheafWorkersLost
    interval: 1m
    input_series:
      - {series: 'sheaf_workers_left_total{reason="drained"}', values: 0+5x30}
      - {series: 'sheaf_workers_left_total{reason="stream"}', values: 0x15 1+1x15}
    alert_rule_test:
      - {eval_time: 16m, alertname: SheafWorkersLost, exp_alerts: []}
      - eval_time: 22m
        alertname: SheafWorkersLost
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Workers go without draining"
              description: "Look for kills for lack of memory, and at the log of sheaf-spot-watch."
  - name: SheafWorkerCutOff
    interval: 1m
    input_series:
      - {series: 'sheaf_connected{instance="w1"}', values: 0x5 1x5 0x20}
    alert_rule_test:
      - {eval_time: 15m, alertname: SheafWorkerCutOff, exp_alerts: []}
      - eval_time: 25m
        alertname: SheafWorkerCutOff
        exp_alerts:
          - exp_labels: {instance: w1, severity: warning}
            exp_annotations:
              summary: "w1 runs and is in no cluster"
              description: "Its log says whether the coordinator is out of reach or refuses it."
  - name: SheafWorkersSpill
    interval: 1m
    input_series:
      - {series: 'sheaf_spilled_bytes', values: 0x10 1000x40}
    alert_rule_test:
      - {eval_time: 35m, alertname: SheafWorkersSpill, exp_alerts: []}
      - eval_time: 45m
        alertname: SheafWorkersSpill
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations:
              summary: "Shards do not fit in memory"
              description: "Training is faster with more workers or more --memory."
  - name: SheafLogSlow
    interval: 1m
    input_series:
      - {series: 'sheaf_log_write_seconds_bucket{le="0.08192"}', values: 0+60x20 1200x40}
      - {series: 'sheaf_log_write_seconds_bucket{le="1.31072"}', values: 0+60x60}
      - {series: 'sheaf_log_write_seconds_bucket{le="+Inf"}', values: 0+60x60}
    alert_rule_test:
      - {eval_time: 20m, alertname: SheafLogSlow, exp_alerts: []}
      - eval_time: 40m
        alertname: SheafLogSlow
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "The durable log is slow to write"
              description: "Give the coordinator's --state a faster disk."
  - name: SheafServeErrors
    interval: 1m
    input_series:
      - {series: 'sheaf_serve_requests_total{model="fraud",code="200"}', values: 0+100x30}
      - {series: 'sheaf_serve_requests_total{model="fraud",code="400"}', values: 0+50x30}
      - {series: 'sheaf_serve_requests_total{model="fraud",code="500"}', values: 0x15 10+10x15}
    alert_rule_test:
      - {eval_time: 15m, alertname: SheafServeErrors, exp_alerts: []}
      - eval_time: 25m
        alertname: SheafServeErrors
        exp_alerts:
          - exp_labels: {model: fraud, severity: critical}
            exp_annotations:
              summary: "Over 1 % of the requests to fraud fail"
              description: "Look at the servers' logs. If it began with a new version, roll that back."
  - name: SheafServeSlow
    interval: 1m
    input_series:
      - {series: 'sheaf_serve_request_seconds_bucket{model="fraud",le="0.01"}', values: 0+60x20 1200x40}
      - {series: 'sheaf_serve_request_seconds_bucket{model="fraud",le="1"}', values: 0+60x60}
      - {series: 'sheaf_serve_request_seconds_bucket{model="fraud",le="+Inf"}', values: 0+60x60}
    alert_rule_test:
      - {eval_time: 20m, alertname: SheafServeSlow, exp_alerts: []}
      - eval_time: 40m
        alertname: SheafServeSlow
        exp_alerts:
          - exp_labels: {model: fraud, severity: warning}
            exp_annotations:
              summary: "Over 1 % of the requests to fraud take more than 250 ms"
              description: "Add servers, or raise this limit if clients send large batches."
  - name: SheafServersDisagree
    interval: 1m
    input_series:
      - {series: 'sheaf_serve_model_version{model="fraud",instance="a"}', values: 3x5 4x30}
      - {series: 'sheaf_serve_model_version{model="fraud",instance="b"}', values: 3x20 4x15}
    alert_rule_test:
      - {eval_time: 10m, alertname: SheafServersDisagree, exp_alerts: []}
      - eval_time: 18m
        alertname: SheafServersDisagree
        exp_alerts:
          - exp_labels: {model: fraud, severity: warning}
            exp_annotations:
              summary: "Servers answer by different versions of fraud"
              description: "One has not followed the alias. Look at its log and its access to the store."
      - {eval_time: 22m, alertname: SheafServersDisagree, exp_alerts: []}
  - name: SheafModelOutOfLimits
    interval: 1m
    input_series:
      - {series: 'sheaf_monitor_limits_broken{model="fraud"}', values: 0x5 2x5}
    alert_rule_test:
      - {eval_time: 4m, alertname: SheafModelOutOfLimits, exp_alerts: []}
      - eval_time: 7m
        alertname: SheafModelOutOfLimits
        exp_alerts:
          - exp_labels: {model: fraud, severity: warning}
            exp_annotations:
              summary: "The model fraud is outside its limits"
              description: "The dashboard has the figures by column. Mend the data, or train again."
  - name: SheafModelUnwatched
    interval: 1m
    input_series:
      - {series: 'sheaf_monitor_timestamp_seconds{model="fraud"}', values: 60x3000}
    alert_rule_test:
      - {eval_time: 47h, alertname: SheafModelUnwatched, exp_alerts: []}
      - eval_time: 49h
        alertname: SheafModelUnwatched
        exp_alerts:
          - exp_labels: {model: fraud, severity: warning}
            exp_annotations:
              summary: "The model fraud has not been measured for two days"
              description: "See whether rows still come, and whether what measures them still runs."
  - name: SheafTriggerRefused
    interval: 1m
    input_series:
      - {series: 'sheaf_trigger_firings_total{trigger="nightly",outcome="refused"}', values: _x10 1x50 2x10}
      - {series: 'sheaf_trigger_firings_total{trigger="nightly",outcome="started"}', values: 0+1x70}
    alert_rule_test:
      - {eval_time: 9m, alertname: SheafTriggerRefused, exp_alerts: []}
      - eval_time: 12m
        alertname: SheafTriggerRefused
        exp_alerts:
          - exp_labels: {trigger: nightly, outcome: refused, severity: warning}
            exp_annotations:
              summary: "The job of the trigger nightly was refused"
              description: "Look at the coordinator's log, and try the job with `sheaf plan`."
      - {eval_time: 50m, alertname: SheafTriggerRefused, exp_alerts: []}
      - eval_time: 65m
        alertname: SheafTriggerRefused
        exp_alerts:
          - exp_labels: {trigger: nightly, outcome: refused, severity: warning}
            exp_annotations:
              summary: "The job of the trigger nightly was refused"
              description: "Look at the coordinator's log, and try the job with `sheaf plan`."
  - name: SheafWebhookFails
    interval: 1m
    input_series:
      - {series: 'sheaf_alerts_total{outcome="failed"}', values: 0x10 1x50}
      - {series: 'sheaf_alerts_total{outcome="sent"}', values: 0+1x60}
    alert_rule_test:
      - {eval_time: 9m, alertname: SheafWebhookFails, exp_alerts: []}
      - eval_time: 12m
        alertname: SheafWebhookFails
        exp_alerts:
          - exp_labels: {outcome: failed, severity: warning}
            exp_annotations:
              summary: "An alert did not reach its webhook"
              description: "Look at the coordinator's log and at the webhook's address."
      - {eval_time: 50m, alertname: SheafWebhookFails, exp_alerts: []}
