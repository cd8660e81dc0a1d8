# Classifies images of handwritten digits with gradient-boosted trees. README.md gives the source of the data.
#
#   sheaf run job.yaml
version: 1
name: digits
seed: 7
params:
  data: data
tables:
  images: $data/digits.parquet
columns:
  target: digit
  key: image
checks:
  - {not_null: [image, digit]}
  - {unique: image}
  - {range: {columns: digit, min: 0, max: 9}}
split: {by: random, test: 0.25, validation: 0.15}
train:
  algorithm: gradient_boosting
  task: multiclass
  trees: 100
  learning_rate: 0.15
  max_leaves: 8
  min_samples_leaf: 5
  early_stopping: {rounds: 10}
evaluate:
  metrics: [accuracy, f1_macro, log_loss, auc_ovr]
  limits:
    test.accuracy: {min: 0.93}
publish: {model: digits}
