# Predicts the remaining life of a van's drive belt with linear regression on recent sensor readings.
#
#   sheaf demo vehicle-sensors                     generates the data and runs this job
#
# or step by step, in this directory:
#
#   sheaf data generate vehicle-sensors --rows 500000 --seed 7 --out data
#   sheaf run job.yaml
version: 1
name: vehicle-sensors
seed: 7
params:
  data: data                     # override with --set data=PATH
tables:
  readings: $data/readings/
  vehicles: $data/vehicles/      # CSV; the others are Parquet
  maintenance: $data/maintenance/
  signals:                       # window aggregates, mostly over the last twelve readings (four hours)
    sql: |
      SELECT
        reading_id, vehicle_id, at, odometer_km, speed_kmh, rpm, ambient_c,
        avg(vibration) OVER recent AS vibration_recent,
        stddev(vibration) OVER recent AS vibration_spread,
        avg(coolant_c) OVER recent AS coolant_recent,
        max(coolant_c) OVER recent AS coolant_highest,
        avg(voltage) OVER recent AS voltage_recent,
        avg(speed_kmh) OVER recent AS speed_recent,
        avg(ambient_c) OVER recent AS ambient_recent,
        speed_kmh - lag(speed_kmh) OVER in_order AS speed_change,
        odometer_km - lag(odometer_km, 27) OVER in_order AS km_last_shift,
        count(fault_code) OVER (
          PARTITION BY vehicle_id ORDER BY at, reading_id ROWS BETWEEN 134 PRECEDING AND CURRENT ROW
        ) AS faults_last_week
      FROM readings
      WINDOW
        in_order AS (PARTITION BY vehicle_id ORDER BY at, reading_id),
        recent AS (PARTITION BY vehicle_id ORDER BY at, reading_id ROWS BETWEEN 11 PRECEDING AND CURRENT ROW)
  belts:                         # one row per drive belt, from installation to replacement
    sql: |
      SELECT
        vehicle_id,
        at AS fitted_at,
        odometer_km AS fitted_km,
        lead(at) OVER (PARTITION BY vehicle_id ORDER BY at, event_id) AS replaced_at,
        lead(odometer_km) OVER (PARTITION BY vehicle_id ORDER BY at, event_id) AS replaced_km
      FROM maintenance
      WHERE work = 'drive_belt'
  belt_readings:                 # joins each reading to its van and belt; the current belt has no label yet
    sql: |
      SELECT
        s.*,
        v.model, v.depot, v.model_year, v.payload_kg,
        s.odometer_km - b.fitted_km AS belt_km,
        b.replaced_km - s.odometer_km AS remaining_km,
        CASE WHEN s.vehicle_id % 10 < 2 THEN 'test' WHEN s.vehicle_id % 10 = 2 THEN 'validation' ELSE 'train' END AS part
      FROM signals AS s
      JOIN vehicles AS v ON v.vehicle_id = s.vehicle_id
      JOIN belts AS b
        ON b.vehicle_id = s.vehicle_id AND s.at >= b.fitted_at AND (b.replaced_at IS NULL OR s.at < b.replaced_at)
prepare: |
  SELECT * FROM belt_readings WHERE remaining_km IS NOT NULL
columns:
  target: remaining_km
  key: reading_id
  time: at
  group: vehicle_id
  ignore: odometer_km            # measures the van's age, not the wear of its belt
checks:
  - {not_null: [reading_id, vehicle_id, at, remaining_km, belt_km]}
  - {unique: reading_id}
  - {range: {columns: [remaining_km, belt_km], min: 0, max: 60000}}
  - {range: {columns: voltage_recent, min: 9, max: 16}, severity: warn}
split: {by: column, column: part}   # splits by van, so that the model is tested on unseen vans
features:                        # fitted on training rows only
  - impute:
      columns: [vibration_recent, vibration_spread, coolant_recent, coolant_highest, voltage_recent, speed_change, km_last_shift]
      strategy: mean
  - standardize: "*"
  - one_hot: [model, depot]
train:
  algorithm: linear_regression
  l2: 0.0001
evaluate:
  metrics: [rmse, mae, r2]
  limits:
    test.r2: {min: 0.6}
publish: {model: vehicle-sensors, alias: candidate}
predict:                         # scores the belts that are still in use
  from: belt_readings
  where: remaining_km IS NULL
  keep: [vehicle_id, at]
  to: scored/
