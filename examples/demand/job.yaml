# Forecasts daily bakery sales with time-based lags and rolling means, which allow for days without data.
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
  levels:                        # a view: each product's usual daily sales
    sql: |
      SELECT shop_id, product_id, day, CASE WHEN $leak THEN around ELSE before END AS usual
      FROM (
        SELECT shop_id, product_id, day,
          avg(units) OVER (PARTITION BY shop_id, product_id ORDER BY day
            RANGE BETWEEN INTERVAL '90 days' PRECEDING AND INTERVAL '1 day' PRECEDING) AS before,
          avg(units) OVER (PARTITION BY shop_id, product_id ORDER BY day
            RANGE BETWEEN INTERVAL '14 days' PRECEDING AND INTERVAL '14 days' FOLLOWING) AS around
        FROM sales
      )
point_in_time:                   # the table `history`: features from earlier days of the same table
  rows: sales
  by: [shop_id, product_id]
  windows: [7d, 28d]
  sales: {mean: units, lag: {units: [7d, 14d]}, last: units, since: true}
prepare: |
  SELECT h.*, l.usual, extract(dow FROM h.day) AS weekday
  FROM history AS h
  JOIN levels AS l ON l.shop_id = h.shop_id AND l.product_id = h.product_id AND l.day = h.day
columns: {key: [shop_id, product_id, day], time: day, target: units, categorical: weekday}
checks:
  - {unique: [shop_id, product_id, day]}
  - {range: {columns: units, min: 0}}
split: {by: time, test: 28d, folds: 3}   # tests on the last four weeks, and backtests on three earlier periods
features:
  - impute: {columns: "*", strategy: median}
  - standardize: "*"
  - one_hot: [weekday, promotion]
train: {algorithm: linear_regression, l2: 0.0001}
evaluate:
  metrics: [rmse, mae, r2]
  limits:
    test.r2: {min: 0.5}
publish: {model: demand, alias: candidate}
