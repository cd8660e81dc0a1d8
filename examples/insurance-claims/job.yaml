# Models the claim frequency of 12,000 synthetic motor policies with a Poisson regression. README.md describes the data.
#
#   sheaf run job.yaml
version: 1
name: insurance-claims
params:
  data: data
tables:
  policies: $data/policies.parquet
prepare: |
  SELECT *, ln(exposure) AS log_exposure, ln(power_kw) AS log_power, driver_age < 25 AS young_driver,
    CASE WHEN year < 2025 THEN 'train' ELSE 'test' END AS part
  FROM policies
columns:
  target: claims
  key: policy
  offset: log_exposure           # makes the expected claims proportional to the time insured
  ignore: [year, exposure, driver_age, power_kw]
checks:
  - {not_null: [policy, claims, exposure]}
  - {unique: policy}
  - {range: {columns: exposure, min: 0.001, max: 1}}
split: {by: column, column: part}
features:
  - one_hot: [area, fuel]        # the first categories, rural and diesel, are the reference levels
train:
  algorithm: generalized_linear_model
  family: poisson
evaluate:
  metrics: [poisson_deviance]
  limits:
    test.poisson_deviance: {max: 0.46}
publish: {model: insurance-claims}
