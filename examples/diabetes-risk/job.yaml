# Predicts a diabetes diagnosis within five years, with logistic regression on five tables of synthetic patients.
#
#   sheaf demo diabetes-risk                       generates the data and runs this job
#
# or step by step, in this directory:
#
#   sheaf data generate diabetes-risk --rows 50000 --seed 7 --out data
#   sheaf run job.yaml
version: 1
name: diabetes-risk
seed: 7
params:
  data: data                     # override with --set data=PATH
  as_of: 2021-01-01              # features use data before this date, and the target uses data from it onward
tables:
  patients: $data/patients/      # CSV; all others are Parquet
  visits: $data/visits/
  lab_results: $data/lab_results/
  medications: $data/medications/
  diagnoses: $data/diagnoses/
  latest_labs:                   # the latest result of each lab test, one column per test
    sql: |
      SELECT
        patient_id,
        max(value) FILTER (WHERE test = 'hba1c') AS hba1c,
        max(value) FILTER (WHERE test = 'glucose') AS glucose,
        max(value) FILTER (WHERE test = 'hdl') AS hdl,
        max(value) FILTER (WHERE test = 'triglycerides') AS triglycerides
      FROM (
        SELECT
          patient_id, test, value,
          row_number() OVER (PARTITION BY patient_id, test ORDER BY at DESC, lab_id DESC) AS nth
        FROM lab_results
        WHERE at < $as_of AND value IS NOT NULL
      ) AS ordered
      WHERE nth = 1
      GROUP BY patient_id
  visit_history:                 # one row per patient that summarizes three years of visits
    sql: |
      SELECT
        patient_id,
        count(*) AS visits,
        avg(systolic) AS systolic,
        max(systolic) AS systolic_highest,
        stddev(systolic) AS systolic_spread,
        avg(diastolic) AS diastolic,
        avg(weight_kg) AS weight_kg
      FROM visits
      WHERE at >= $as_of - INTERVAL '3 years' AND at < $as_of
      GROUP BY patient_id
  drugs_now:                     # the medications that each patient takes on the as_of date
    sql: |
      SELECT
        patient_id,
        count(*) AS drugs,
        bool_or(drug = 'corticosteroid') AS corticosteroid,
        bool_or(drug = 'antihypertensive') AS antihypertensive,
        bool_or(drug = 'statin') AS statin
      FROM medications
      WHERE started_on < $as_of AND (stopped_on IS NULL OR stopped_on >= $as_of)
      GROUP BY patient_id
prepare: |
  SELECT
    p.patient_id, p.sex, p.region, p.smoker, p.family_history,
    extract(year FROM $as_of) - extract(year FROM p.birth_date) AS age,
    v.weight_kg / (p.height_cm * p.height_cm / 10000) AS bmi,
    v.systolic, v.systolic_highest, v.systolic_spread, v.diastolic,
    coalesce(v.visits, 0) AS visits,
    l.hba1c, l.glucose, l.hdl, l.triglycerides,
    coalesce(m.drugs, 0) AS drugs,
    coalesce(m.corticosteroid, false) AS corticosteroid,
    coalesce(m.antihypertensive, false) AS antihypertensive,
    coalesce(m.statin, false) AS statin,
    (
      SELECT count(*) FROM diagnoses AS d
      WHERE d.patient_id = p.patient_id AND d.code = 'E11'
        AND d.diagnosed_on >= $as_of AND d.diagnosed_on < $as_of + INTERVAL '5 years'
    ) > 0 AS diabetes
  FROM patients AS p
  LEFT JOIN visit_history AS v ON v.patient_id = p.patient_id
  LEFT JOIN latest_labs AS l ON l.patient_id = p.patient_id
  LEFT JOIN drugs_now AS m ON m.patient_id = p.patient_id
  WHERE NOT EXISTS (
    SELECT 1 FROM diagnoses AS d
    WHERE d.patient_id = p.patient_id AND d.code = 'E11' AND d.diagnosed_on < $as_of
  )
columns:
  target: diabetes
  key: patient_id                # determines the train/test split, and is written with each prediction
checks:
  - {not_null: [patient_id, age, diabetes]}
  - {unique: patient_id}
  - {row_count: {min: 500}}
  - {range: {columns: age, min: 18, max: 110}}
  - {range: {columns: bmi, min: 12, max: 80}}
  - {name: laboratory values are plausible, range: {columns: hba1c, min: 3, max: 20}, severity: warn}
split: {by: random, test: 0.2, validation: 0.1}
features:                        # fitted on training rows only
  - sql:
      log_triglycerides: ln(triglycerides)
  - drop: triglycerides
  - impute: {columns: family_history, strategy: most_frequent, indicator: true}
  - impute:
      columns: [hba1c, glucose, hdl, log_triglycerides, bmi, systolic, systolic_highest, systolic_spread, diastolic]
      strategy: median
      indicator: true
  - standardize: "*"
  - one_hot: [sex, region, smoker]
train:
  algorithm: logistic_regression
  l2: 0.001
evaluate:
  slices: [sex, region]
  metrics: [auc, pr_auc, log_loss, brier]
  limits:
    test.auc: {min: 0.7}
publish: {model: diabetes-risk, alias: candidate}
predict:                         # scores the patients aged 40 or older
  where: age >= 40
  keep: [age, sex, region]
  to: scored/
