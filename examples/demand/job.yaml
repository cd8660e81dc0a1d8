# Forecasts two weeks of daily bakery sales for each shop and product.
#
#   sheaf demo demand                              generates the data and runs this job
#   sheaf run job.yaml --set leak=true             uses a centered moving average, so that the leakage check fails
version: 1
name: demand
seed: 7
params:
  data: data                     # override with --set data=PATH
  leak: false
tables:
  sales: {path: $data/, time: day}
  past:                          # a view with a feature of our own: each product's usual daily sales
    sql: |
      SELECT shop_id, product_id, day, promotion, units, CASE WHEN $leak THEN around ELSE before END AS usual
      FROM (
        SELECT *,
          avg(units) OVER (PARTITION BY shop_id, product_id ORDER BY day
            RANGE BETWEEN INTERVAL '90 days' PRECEDING AND CURRENT ROW) AS before,
          avg(units) OVER (PARTITION BY shop_id, product_id ORDER BY day
            RANGE BETWEEN INTERVAL '14 days' PRECEDING AND INTERVAL '14 days' FOLLOWING) AS around
        FROM sales
      )
  planned:                       # the coming opening days and promotions, here a copy of those four weeks earlier
    sql: |
      SELECT shop_id, product_id, date_add(day, 28) AS day, promotion
      FROM sales WHERE day BETWEEN DATE '2025-12-04' AND DATE '2025-12-17'
prepare: SELECT * FROM past UNION ALL BY NAME SELECT * FROM planned
columns: {target: units, time: day, group: [shop_id, product_id]}
forecast: {horizon: 12, known: promotion, absent: closed}   # Sundays are not periods
checks:
  - {unique: [shop_id, product_id, day]}
  - {range: {columns: units, min: 0}}
split: {by: time, test: 14d, folds: 3}   # tests on the last two weeks, and backtests on three earlier periods
train: {algorithm: gradient_boosting, task: regression, trees: 100}
evaluate:
  metrics: [mase, smape, mae]
  limits:
    test.mase: {max: 1}
publish: {model: demand, alias: candidate}
