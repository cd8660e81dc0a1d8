# Tunes the hyperparameters of boosted trees, selects the threshold that saves the most money, and checks fairness.
#
#   sheaf data generate card-fraud --rows 1000000 --seed 7 --out data/transactions
#   sheaf run tuned.yaml --report report.html
version: 1
name: card-fraud-tuned
seed: 7
params:
  data: data                     # override with --set data=PATH
  review: 5                      # the cost of reviewing one flagged transaction
tables:
  transactions: $data/transactions/
prepare: |
  SELECT *, extract(hour FROM at) AS hour,
         CASE WHEN customer_age < 35 THEN 'young' WHEN customer_age < 60 THEN 'middle' ELSE 'old' END AS age_group
  FROM transactions
columns:
  target: is_fraud
  key: transaction_id
  categorical: merchant_id
  ignore: [card_id, at, age_group]
split: {by: stratified, test: 0.2, validation: 0.2}
train: {algorithm: gradient_boosting, objective: binary, trees: 120}
tune:
  search: halving
  trials: 12
  metric: pr_auc
  space:
    train.learning_rate: {log: [0.03, 0.3]}
    train.max_leaves: {log: [4, 64]}
    train.l2: {log: [1, 100]}
evaluate:
  metrics:
    - pr_auc
    - auc
    - recall
    - saved: sum(CASE WHEN prediction AND target THEN amount - $review WHEN prediction THEN -$review ELSE 0 END)
  calibrate: platt
  threshold: {maximize: saved}
  confidence: 0.95
  slices: [category]
  fairness: {columns: [age_group], favorable: false}
  explain: true
  limits:
    test.saved: {min: 0, not_below: production}
    test.disparate_impact[age_group]: {min: 0.8}
publish: {model: card-fraud-tuned, alias: candidate}
