# Classifies 569 real breast masses with logistic regression. README.md gives the source and license of the data.
#
#   sheaf run job.yaml
version: 1
name: breast-cancer
seed: 7
params:
  data: data
tables:
  cases: $data/breast_cancer.csv
columns:
  target: diagnosis
  positive: malignant
  key: id
checks:
  - {not_null: [id, diagnosis]}
  - {unique: id}
  - {row_count: {min: 569, max: 569}}
  - {range: {columns: [mean_radius, mean_area, worst_radius, worst_area], min: 0}}
split: {by: random, test: 0.25}
features:
  - standardize: "*"
train:
  algorithm: logistic_regression
  l2: 0.001
evaluate:
  metrics: [auc, pr_auc, log_loss, accuracy]
  limits:
    test.auc: {min: 0.95}
publish: {model: breast-cancer}
