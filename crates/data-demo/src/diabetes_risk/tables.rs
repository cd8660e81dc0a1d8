//! Arrow schemas and record batch conversion for the `diabetes-risk` demo dataset.
//!
//! Schemas list their columns as (name, type, nullable).

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};

use super::super::arrays::{
    self, booleans_or_null, dates, dates_or_null, floats, floats_or_null, ints_or_null, longs, strings, timestamps,
};
use super::history::{CODES, DRUGS, DiagnosisRecord, LabResult, MedicationRecord, PatientVisit, TESTS};
use super::patient::{PatientState, REGIONS, SMOKING};

/// Returns the schema of `patients`, which holds demographics.
pub fn patients_schema() -> SchemaRef {
    arrays::schema(&[
        ("patient_id", DataType::Int64, false),
        ("birth_date", DataType::Date32, false),
        ("sex", DataType::Utf8, false),
        ("region", DataType::Utf8, false),
        ("smoker", DataType::Utf8, false),
        ("height_cm", DataType::Float64, false),
        ("family_history", DataType::Boolean, true),
    ])
}

/// Converts patients to a record batch with [`patients_schema`].
pub fn patients(rows: &[PatientState]) -> anyhow::Result<RecordBatch> {
    let columns = vec![
        longs(rows.iter().map(PatientState::id)),
        dates(rows.iter().map(|r| r.birth)),
        strings(rows.iter().map(|r| if r.male { "male" } else { "female" })),
        strings(rows.iter().map(|r| REGIONS[r.region].0)),
        strings(rows.iter().map(|r| SMOKING[r.smoking].0)),
        floats(rows.iter().map(|r| r.height_cm)),
        booleans_or_null(rows.iter().map(|r| r.recorded_family_history)),
    ];
    Ok(RecordBatch::try_new(patients_schema(), columns)?)
}

/// Returns the schema of `visits`, which holds blood pressure and weight.
pub fn visits_schema() -> SchemaRef {
    arrays::schema(&[
        ("visit_id", DataType::Int64, false),
        ("patient_id", DataType::Int64, false),
        ("at", arrays::timestamp_type(), false),
        ("systolic", DataType::Int32, true),
        ("diastolic", DataType::Int32, true),
        ("weight_kg", DataType::Float64, true),
    ])
}

/// Converts visits to a record batch with [`visits_schema`].
pub fn visits(rows: &[PatientVisit]) -> anyhow::Result<RecordBatch> {
    let columns = vec![
        longs(rows.iter().map(|r| r.id)),
        longs(rows.iter().map(|r| r.patient)),
        timestamps(rows.iter().map(|r| r.at_us)),
        ints_or_null(rows.iter().map(|r| r.systolic)),
        ints_or_null(rows.iter().map(|r| r.diastolic)),
        floats_or_null(rows.iter().map(|r| r.weight_kg)),
    ];
    Ok(RecordBatch::try_new(visits_schema(), columns)?)
}

/// Returns the schema of `lab_results`, which has one row per test.
pub fn lab_results_schema() -> SchemaRef {
    arrays::schema(&[
        ("lab_id", DataType::Int64, false),
        ("patient_id", DataType::Int64, false),
        ("at", arrays::timestamp_type(), false),
        ("test", DataType::Utf8, false),
        ("value", DataType::Float64, true),
    ])
}

/// Converts lab results to a record batch with [`lab_results_schema`].
pub fn lab_results(rows: &[LabResult]) -> anyhow::Result<RecordBatch> {
    let columns = vec![
        longs(rows.iter().map(|r| r.id)),
        longs(rows.iter().map(|r| r.patient)),
        timestamps(rows.iter().map(|r| r.at_us)),
        strings(rows.iter().map(|r| TESTS[r.test].0)),
        floats_or_null(rows.iter().map(|r| r.value)),
    ];
    Ok(RecordBatch::try_new(lab_results_schema(), columns)?)
}

/// Returns the schema of `medications`, which holds drugs with their start and end dates.
pub fn medications_schema() -> SchemaRef {
    arrays::schema(&[
        ("medication_id", DataType::Int64, false),
        ("patient_id", DataType::Int64, false),
        ("drug", DataType::Utf8, false),
        ("started_on", DataType::Date32, false),
        ("stopped_on", DataType::Date32, true),
    ])
}

/// Converts medications to a record batch with [`medications_schema`].
pub fn medications(rows: &[MedicationRecord]) -> anyhow::Result<RecordBatch> {
    let columns = vec![
        longs(rows.iter().map(|r| r.id)),
        longs(rows.iter().map(|r| r.patient)),
        strings(rows.iter().map(|r| DRUGS[r.drug])),
        dates(rows.iter().map(|r| r.started)),
        dates_or_null(rows.iter().map(|r| r.stopped)),
    ];
    Ok(RecordBatch::try_new(medications_schema(), columns)?)
}

/// Returns the schema of `diagnoses`, which holds the first date of each diagnosis.
pub fn diagnoses_schema() -> SchemaRef {
    arrays::schema(&[
        ("diagnosis_id", DataType::Int64, false),
        ("patient_id", DataType::Int64, false),
        ("code", DataType::Utf8, false),
        ("diagnosed_on", DataType::Date32, false),
    ])
}

/// Converts diagnoses to a record batch with [`diagnoses_schema`].
pub fn diagnoses(rows: &[DiagnosisRecord]) -> anyhow::Result<RecordBatch> {
    let columns = vec![
        longs(rows.iter().map(|r| r.id)),
        longs(rows.iter().map(|r| r.patient)),
        strings(rows.iter().map(|r| CODES[r.code])),
        dates(rows.iter().map(|r| r.day)),
    ];
    Ok(RecordBatch::try_new(diagnoses_schema(), columns)?)
}
