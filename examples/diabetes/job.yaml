# Predicts diabetes progression in 442 real patients with linear regression. README.md gives the source of the data.
#
#   sheaf run job.yaml
version: 1
name: diabetes
seed: 7
params:
  data: data
tables:
  patients: $data/diabetes.parquet
prepare: |
  SELECT *, sex = 2 AS second_sex
  FROM patients
columns:
  target: progression
  key: patient
  ignore: sex                    # coded as 1 or 2; replaced by the boolean second_sex
checks:
  - {not_null: [patient, progression]}
  - {unique: patient}
  - {range: {columns: age, min: 0, max: 120}}
  - {range: {columns: bmi, min: 10, max: 80}}
split: {by: random, test: 0.25}
train:
  algorithm: linear_regression
evaluate:
  metrics: [rmse, mae, r2]
  limits:
    test.r2: {min: 0.2}
publish: {model: diabetes}
