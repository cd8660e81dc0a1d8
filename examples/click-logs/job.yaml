# Predicts ad clicks with logistic regression on 13 counts and 26 hashed high-cardinality categorical features.
#
#   sheaf demo click-logs                          generates the data and runs this job
#
# or step by step, in this directory:
#
#   sheaf data generate click-logs --rows 500000 --seed 7 --out data/impressions
#   sheaf run job.yaml
version: 1
name: click-logs
seed: 7
params:
  data: data                     # override with --set data=PATH
tables:
  impressions: $data/impressions/
columns:
  target: clicked
  key: impression_id
checks:
  - {not_null: [impression_id, clicked]}
  - {unique: impression_id}
split: {by: random, test: 0.1}
features:
  - impute: {columns: i*, strategy: median, indicator: true}
  - sql:                         # log-transforms the heavy-tailed counts
      i1: ln(1 + i1)
      i2: ln(1 + i2)
      i3: ln(1 + i3)
      i4: ln(1 + i4)
      i5: ln(1 + i5)
      i6: ln(1 + i6)
      i7: ln(1 + i7)
      i8: ln(1 + i8)
      i9: ln(1 + i9)
      i10: ln(1 + i10)
      i11: ln(1 + i11)
      i12: ln(1 + i12)
      i13: ln(1 + i13)
  - hash: {columns: c*, size: 262144}
train: {algorithm: logistic_regression}
evaluate:
  metrics: [auc, log_loss, brier]
  limits:
    test.auc: {min: 0.65}
publish: {model: click-logs, alias: candidate}
