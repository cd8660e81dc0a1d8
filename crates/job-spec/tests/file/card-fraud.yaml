version: 1
name: card-fraud
seed: 7
params:
  data: data
  as_of: 2026-10-01
  share: 0.2
x-money: &money [amount, balance]
tables:
  customers: {path: $data/customers.csv, csv: {delimiter: ";", null: NA}, schema: {age: int64}}
  transactions: $data/transactions/
prepare: |
  SELECT *, extract(hour FROM at) AS hour
  FROM transactions WHERE at < $as_of
columns:
  target: is_fraud
  key: transaction_id
  time: at
  group: card_id
  categorical: [merchant_id]
  ignore: [customer_id, sex]
checks:
  - {not_null: [amount, is_fraud]}
  - {range: {columns: *money, min: 0}, where: "country = 'DE'"}
  - {unique: [transaction_id], severity: warn}
  - {row_count: {min: 1000}, name: enough rows, table: prepared}
  - not_null: amount
  - not_null: [amount]
split: {by: random, test: $share, validation: 0.1}
features:
  - sql:
      log_amount: ln(1 + amount)
      is_night: hour < 6
  - date_parts: {columns: at, parts: [day_of_week, is_weekend]}
  - impute: {columns: "*", strategy: median, indicator: true}
  - {id: money, standardize: *money}
  - standardize: ["*", -hour]
  - {one_hot: {columns: category, drop: first, unknown: error}}
  - hash: {columns: merchant_id, size: 1024, as: merchant}
  - rename: {log_amount: amount_log}
  - drop: [amount]
train:
  algorithm: logistic_regression
  l2: 0.0001
  class_weight: {0: 1, 1: 10.5}
evaluate:
  metrics: [pr_auc, auc, log_loss]
  limits:
    test.pr_auc: {min: 0.45}
    validation.log_loss: {max: 0.1}
publish: {model: card-fraud, alias: candidate}
