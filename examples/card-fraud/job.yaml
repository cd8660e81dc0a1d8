# Detects fraud in six months of synthetic card transactions with logistic regression.
#
#   sheaf demo card-fraud                          generates the data and runs this job
#
# or step by step, in this directory:
#
#   sheaf data generate card-fraud --rows 1000000 --seed 7 --out data/transactions
#   sheaf run job.yaml
version: 1
name: card-fraud
seed: 7
params:
  data: data                     # override with --set data=PATH
tables:
  transactions: $data/transactions/
prepare: |
  SELECT *, extract(hour FROM at) AS hour
  FROM transactions
columns:
  target: is_fraud
  key: transaction_id            # determines the train/test split, and is written with each prediction
  time: at
  categorical: merchant_id       # an integer id that is treated as a category
  ignore: card_id
checks:
  - {not_null: [transaction_id, at, amount, is_fraud]}
  - {unique: transaction_id}
  - {row_count: {min: 1000}}
  - {range: {columns: amount, min: 0.01, max: 250000}}
  - {range: {columns: customer_age, min: 18, max: 110}}
  - {name: score is a share, range: {columns: device_score, min: 0, max: 1}, severity: warn}
split: {by: random, test: 0.2, validation: 0.1}
features:                        # fitted on training rows only
  - sql:
      log_amount: ln(1 + amount)
      log_distance: ln(1 + distance_km)
      log_minutes: ln(1 + minutes_since_last)
      night: hour < 6
  - date_parts: {columns: at, parts: [day_of_week, is_weekend]}
  - drop: [amount, distance_km, minutes_since_last]
  - impute: {columns: [customer_age, device_score, log_distance, log_minutes], strategy: median, indicator: true}
  - standardize: "*"
  - one_hot: [category, channel, country]
  - hash: {columns: merchant_id, size: 256, as: merchant}
train:
  algorithm: logistic_regression
  l2: 0.001
evaluate:
  metrics: [pr_auc, auc, log_loss]
  limits:
    test.auc: {min: 0.85}
publish: {model: card-fraud, alias: candidate}
