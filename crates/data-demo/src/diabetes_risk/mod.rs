//! Medical risk dataset (`diabetes-risk`): patients without diabetes on 2021-01-01, with four years of visits and lab
//! results, plus medications and diagnoses.
//!
//! The label is a diagnosis of type 2 diabetes (code `E11`) within five years. It follows a logistic model of the
//! patient's latent state ([`patient`]). The tables contain noisy measurements of that state, some of them missing.
//!
//! Every value is a function of (seed, patient). Each table recomputes the patient's state and adds its own random
//! samples.

mod history;
mod patient;
mod tables;

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use self::history::RecordGenerator;
use super::{TableGenerator, TableLayout};

/// Table names.
pub const TABLES: &[&str] = &["patients", "visits", "lab_results", "medications", "diagnoses"];

/// Returns the table generators for `rows` patients.
pub fn tables(rows: u64, seed: u64) -> Vec<Box<dyn TableGenerator>> {
    let kinds = [
        PatientTable::Patients,
        PatientTable::Visits,
        PatientTable::LabResults,
        PatientTable::Medications,
        PatientTable::Diagnoses,
    ];
    kinds
        .into_iter()
        .map(|kind| {
            Box::new(PatientTableGenerator { kind, rows, records: RecordGenerator::new(seed) }) as Box<dyn TableGenerator>
        })
        .collect()
}

/// The tables of `diabetes-risk`.
#[derive(Debug, Clone, Copy)]
enum PatientTable {
    Patients,
    Visits,
    LabResults,
    Medications,
    Diagnoses,
}

/// Generator of one of the tables. The unit of generation is a patient: each index passed to `batch` yields all rows of
/// one patient.
struct PatientTableGenerator {
    kind: PatientTable,
    /// Number of patients.
    rows: u64,
    records: RecordGenerator,
}

impl TableGenerator for PatientTableGenerator {
    fn name(&self) -> &'static str {
        TABLES[self.kind as usize]
    }

    fn schema(&self) -> SchemaRef {
        match self.kind {
            PatientTable::Patients => tables::patients_schema(),
            PatientTable::Visits => tables::visits_schema(),
            PatientTable::LabResults => tables::lab_results_schema(),
            PatientTable::Medications => tables::medications_schema(),
            PatientTable::Diagnoses => tables::diagnoses_schema(),
        }
    }

    fn units(&self) -> u64 {
        self.rows
    }

    fn noun(&self) -> &'static str {
        "patients"
    }

    fn rows_per_unit(&self) -> u64 {
        match self.kind {
            PatientTable::Patients | PatientTable::Medications | PatientTable::Diagnoses => 1,
            PatientTable::Visits => 8,
            PatientTable::LabResults => 14,
        }
    }

    fn layout(&self) -> TableLayout {
        match self.kind {
            PatientTable::Patients => TableLayout::Csv,
            _ => TableLayout::Parquet,
        }
    }

    fn batch(&self, units: Range<u64>) -> anyhow::Result<RecordBatch> {
        let patients = units.map(|index| self.records.patient(index));
        match self.kind {
            PatientTable::Patients => tables::patients(&patients.collect::<Vec<_>>()),
            PatientTable::Visits => tables::visits(&patients.flat_map(|p| self.records.visits(&p)).collect::<Vec<_>>()),
            PatientTable::LabResults => {
                tables::lab_results(&patients.flat_map(|p| self.records.lab_results(&p)).collect::<Vec<_>>())
            }
            PatientTable::Medications => {
                tables::medications(&patients.flat_map(|p| self.records.medications(&p)).collect::<Vec<_>>())
            }
            PatientTable::Diagnoses => tables::diagnoses(&patients.flat_map(|p| self.records.diagnoses(&p)).collect::<Vec<_>>()),
        }
    }
}

#[cfg(test)]
mod tests;
