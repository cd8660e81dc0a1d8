# Predicts which subscribers cancel within a month, with point-in-time features from five event tables.
#
#   sheaf demo churn                               generates the data and runs this job
#   sheaf run job.yaml --set leak=true             omits a join condition, so that the leakage check fails
version: 1
name: churn
seed: 7
params:
  data: data                     # override with --set data=PATH
  leak: false
tables:                          # `time` names the column that gives the time at which a row became known
  customer_months: {path: $data/customer_months/, time: as_of}
  sessions: {path: $data/sessions/, time: at}
  payments: {path: $data/payments/, time: paid_on}
  tickets: {path: $data/tickets/, time: opened}
  deliveries: {path: $data/deliveries/, time: arrived}
  messages: {path: $data/messages/, time: sent}
  complaints:                    # a view: the most severe ticket of the last 90 days
    sql: |
      SELECT m.customer_id, m.as_of, max(t.severity) AS worst_ticket
      FROM customer_months AS m
      JOIN tickets AS t
        ON t.customer_id = m.customer_id
        AND t.opened >= m.as_of - INTERVAL '90 days'
        AND (t.opened < m.as_of OR $leak)          -- the condition that is easily forgotten
      GROUP BY m.customer_id, m.as_of
point_in_time:                   # creates the table `history`
  rows: customer_months
  by: customer_id
  windows: [30d, 90d]
  sessions: {count: true, sum: minutes, since: true}
  payments: {where: failed, count: true, windows: 90d}
  tickets: {count: true}
  deliveries: {mean: days_late}
  messages: {where: opened, count: true, windows: 30d}
prepare: |
  SELECT h.*, coalesce(c.worst_ticket, 0) AS worst_ticket
  FROM history AS h
  LEFT JOIN complaints AS c ON c.customer_id = h.customer_id AND c.as_of = h.as_of
columns: {key: [customer_id, as_of], time: as_of, target: churned}
checks:
  - {unique: [customer_id, as_of]}
  - no_look_ahead                # the leakage check; it also runs by default when tables have a `time`
split: {by: time, test: 60d, gap: 30d}   # the gap is needed because the target looks 30 days ahead
features:
  - impute: {columns: "*", strategy: median}
  - standardize: "*"
  - one_hot: plan
train: {algorithm: logistic_regression, l2: 0.001}
evaluate:
  metrics: [auc, pr_auc, log_loss]
  limits:
    test.auc: {min: 0.6}
publish: {model: churn, alias: candidate}
