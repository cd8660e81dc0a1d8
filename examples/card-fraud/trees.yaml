# Solves the problem of job.yaml with gradient-boosted trees. They need no imputation, scaling or one-hot encoding,
# because they handle missing values and categorical features natively.
#
#   sheaf data generate card-fraud --rows 1000000 --seed 7 --out data/transactions
#   sheaf run trees.yaml
version: 1
name: card-fraud-trees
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
  key: transaction_id
  time: at
  categorical: merchant_id       # an integer id that is treated as a category
  ignore: card_id
checks:
  - {not_null: [transaction_id, at, amount, is_fraud]}
  - {unique: transaction_id}
  - {row_count: {min: 1000}}
split: {by: random, test: 0.2, validation: 0.1}
features:
  - date_parts: {columns: at, parts: [day_of_week, is_weekend]}
train:
  algorithm: gradient_boosting
  objective: binary
  trees: 300
  learning_rate: 0.05
  early_stopping: {rounds: 30}   # stops on the validation loss, and keeps the best number of trees
evaluate:
  metrics: [pr_auc, auc, log_loss]
  limits:
    test.auc: {min: 0.85}
publish: {model: card-fraud-trees, alias: candidate}
