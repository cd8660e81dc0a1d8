//! Medical records for the `diabetes-risk` demo dataset: visits, lab results, medications and diagnoses.
//!
//! Measurements are the patient's latent state plus noise, taken at random times from 2018 to 2021. Record IDs and
//! random stream counters multiply the patient's number by a power of ten, which reserves a separate range for each
//! patient.

use sheaf_numeric::math;

use super::super::sampling::{RandomStreams, UniformDraws, normal, poisson, round_half_up, tenths};
use super::patient::{AS_OF, PatientSampler, PatientState};

/// 2018-01-01 in days since the Unix epoch.
pub const FIRST_DAY: i32 = 17_532;
/// Number of days from 2018 to 2021. The last year is after [`AS_OF`], so using it for features would leak the label.
pub const DAYS: i32 = 1_461;
/// Microseconds per minute.
const MINUTE_US: i64 = 60_000_000;

/// Lab tests, with the fraction of panels that include each.
pub const TESTS: [(&str, f64); 4] = [("hba1c", 0.75), ("glucose", 0.85), ("hdl", 0.60), ("triglycerides", 0.60)];

/// Drug classes. Their probabilities are defined in [`RecordGenerator::medications`].
pub const DRUGS: [&str; 5] = ["corticosteroid", "antihypertensive", "statin", "thyroid_hormone", "painkiller"];

/// Diagnoses: type 2 diabetes, hypertension, high cholesterol, asthma, back pain (ICD-10).
pub const CODES: [&str; 5] = ["E11", "I10", "E78", "J45", "M54"];

/// A visit to the doctor.
#[derive(Debug, Clone, PartialEq)]
pub struct PatientVisit {
    pub id: i64,
    pub patient: i64,
    pub at_us: i64,
    /// Systolic blood pressure in mmHg.
    pub systolic: Option<i32>,
    /// Diastolic blood pressure in mmHg.
    pub diastolic: Option<i32>,
    pub weight_kg: Option<f64>,
}

/// The result of one lab test.
#[derive(Debug, Clone, PartialEq)]
pub struct LabResult {
    pub id: i64,
    pub patient: i64,
    pub at_us: i64,
    /// Index into [`TESTS`].
    pub test: usize,
    /// `None` if the sample was lost.
    pub value: Option<f64>,
}

/// A current or past medication.
#[derive(Debug, Clone, PartialEq)]
pub struct MedicationRecord {
    pub id: i64,
    pub patient: i64,
    /// Index into [`DRUGS`].
    pub drug: usize,
    /// Start date in days since the Unix epoch.
    pub started: i32,
    /// End date, or `None` if the drug is still being taken.
    pub stopped: Option<i32>,
}

/// A diagnosis.
#[derive(Debug, Clone, PartialEq)]
pub struct DiagnosisRecord {
    pub id: i64,
    pub patient: i64,
    /// Index into [`CODES`].
    pub code: usize,
    /// Date in days since the Unix epoch.
    pub day: i32,
}

/// Generates patients and their medical records.
pub struct RecordGenerator {
    patients: PatientSampler,
    count_streams: RandomStreams<2>,
    visit_streams: RandomStreams<4>,
    panel_streams: RandomStreams<5>,
    medication_streams: RandomStreams<2>,
    diagnosis_streams: RandomStreams<1>,
}

impl RecordGenerator {
    /// Creates a generator for the given seed.
    pub fn new(seed: u64) -> Self {
        Self {
            patients: PatientSampler::new(seed),
            count_streams: RandomStreams::new(seed, "generate diabetes-risk counts"),
            visit_streams: RandomStreams::new(seed, "generate diabetes-risk visit"),
            panel_streams: RandomStreams::new(seed, "generate diabetes-risk panel"),
            medication_streams: RandomStreams::new(seed, "generate diabetes-risk medication"),
            diagnosis_streams: RandomStreams::new(seed, "generate diabetes-risk diagnosis"),
        }
    }

    /// Returns the patient with the given index.
    pub fn patient(&self, index: u64) -> PatientState {
        self.patients.at(index)
    }

    /// Returns the patient's visits in time order. There is at least one, and older patients have more.
    pub fn visits(&self, patient: &PatientState) -> Vec<PatientVisit> {
        let (count, _) = self.count_streams.at(patient.index).pair(0);
        let count = u64::from(1 + poisson(6.0 + 0.05 * (patient.age - 54.0), count));
        let mut visits: Vec<PatientVisit> =
            (0..count).map(|n| sample_visit(patient, &self.visit_streams.at(patient.index * 1_000 + n))).collect();
        visits.sort_by_key(|v| v.at_us);
        for (n, visit) in visits.iter_mut().enumerate() {
            visit.id = patient.id() * 1_000 + n as i64 + 1;
        }
        visits
    }

    /// Returns the patient's lab results, in panels of tests taken together. There may be none.
    pub fn lab_results(&self, patient: &PatientState) -> Vec<LabResult> {
        let (count, _) = self.count_streams.at(patient.index).pair(1);
        let panels = u64::from(poisson(4.5, count));
        (0..panels).flat_map(|n| sample_panel(patient, n, &self.panel_streams.at(patient.index * 1_000 + n))).collect()
    }

    /// Returns the patient's medications, with at most one record per drug.
    pub fn medications(&self, patient: &PatientState) -> Vec<MedicationRecord> {
        // The probability of each drug, in the order of `DRUGS`.
        let probabilities = [
            // Current steroid use is part of the latent state, because it affects the risk. A few other patients took
            // steroids in the past.
            if patient.steroid { 1.0 } else { 0.04 },
            math::sigmoid(-1.8 + 0.06 * (patient.systolic - 125.0)),
            math::sigmoid(-1.9 + 0.04 * (patient.age - 54.0)),
            0.05,
            0.20,
        ];
        let sample_record = |drug: usize| {
            let draws = self.medication_streams.at(patient.index * 100 + drug as u64);
            let (prescription_draw, start) = draws.pair(0);
            let (stops, stop) = draws.pair(1);
            let started = AS_OF - 2 - (start * 2_000.0) as i32;
            // Drug 0 is the corticosteroid. It continues only for current steroid users; other drugs end in 30% of
            // cases.
            let is_current_steroid = drug == 0 && patient.steroid;
            let has_ended = !is_current_steroid && (drug == 0 || stops < 0.3);
            let days_available = f64::from(AS_OF - 1 - started);
            (prescription_draw < probabilities[drug]).then(|| MedicationRecord {
                id: patient.id() * 100 + drug as i64 + 1,
                patient: patient.id(),
                drug,
                started,
                stopped: has_ended.then(|| started + 1 + (stop * days_available) as i32),
            })
        };
        (0..DRUGS.len()).filter_map(sample_record).collect()
    }

    /// Returns the patient's diagnoses: diabetes if it occurs, and others at random times from 2018 to 2025.
    pub fn diagnoses(&self, patient: &PatientState) -> Vec<DiagnosisRecord> {
        // The probability of each diagnosis, in the order of `CODES`. Diabetes (code 0) comes from the patient's state.
        let probabilities = [0.0, math::sigmoid(-1.3 + 0.07 * (patient.systolic - 125.0)), 0.18, 0.07, 0.30];
        let diagnosis = |code: usize| {
            let (diagnosis_draw, day) = self.diagnosis_streams.at(patient.index * 100 + code as u64).pair(0);
            let day = match code {
                0 => patient.diagnosis_day,
                // 2,922 days are the eight years from 2018 to 2025.
                _ => (diagnosis_draw < probabilities[code]).then(|| FIRST_DAY + (day * 2_922.0) as i32),
            };
            day.map(|day| DiagnosisRecord { id: patient.id() * 100 + code as i64 + 1, patient: patient.id(), code, day })
        };
        (0..CODES.len()).filter_map(diagnosis).collect()
    }
}

/// Returns a timestamp during office hours from 2018 to 2021. `day` and `time_of_day` are uniform samples.
fn sample_timestamp((day, time_of_day): (f64, f64)) -> i64 {
    let day = FIRST_DAY + (day * f64::from(DAYS)) as i32;
    // Office hours start at 08:00 (minute 480) and last ten hours.
    i64::from(day) * 1_440 * MINUTE_US + (480 + (time_of_day * 600.0) as i64) * MINUTE_US
}

/// Samples one visit. The caller assigns its ID after sorting the visits.
fn sample_visit(patient: &PatientState, draws: &UniformDraws<'_>) -> PatientVisit {
    let at_us = sample_timestamp(draws.pair(0));
    let (systolic, diastolic) = draws.pair(1);
    let (weight, missing_weight_draw) = draws.pair(2);
    let (missing_pressure_draw, _) = draws.pair(3);
    let measured = missing_pressure_draw >= 0.03;
    let height_m = patient.height_cm / 100.0;
    let pressure = |mean: f64, std_dev: f64, p: f64| measured.then(|| round_half_up(mean + std_dev * normal(p)) as i32);
    PatientVisit {
        id: 0,
        patient: patient.id(),
        at_us,
        systolic: pressure(patient.systolic, 8.0, systolic),
        diastolic: pressure(patient.diastolic, 6.0, diastolic),
        weight_kg: (missing_weight_draw >= 0.06).then(|| tenths(patient.bmi * height_m * height_m + 0.9 * normal(weight))),
    }
}

/// Samples one lab panel: the tests that are taken together at one time.
fn sample_panel(patient: &PatientState, panel: u64, draws: &UniformDraws<'_>) -> Vec<LabResult> {
    let at_us = sample_timestamp(draws.pair(0));
    let years = (at_us as f64 / 86_400e6 - f64::from(AS_OF)) / 365.25;
    let result = |test: usize| {
        let (noise, inclusion_draw) = draws.pair(1 + test);
        // One uniform sample decides both whether the test is performed and whether its sample is lost.
        let inclusion_probability = TESTS[test].1;
        (inclusion_draw < inclusion_probability).then(|| LabResult {
            id: patient.id() * 10_000 + panel as i64 * 10 + test as i64 + 1,
            patient: patient.id(),
            at_us,
            test,
            value: (inclusion_draw >= 0.02 * inclusion_probability).then(|| lab_value(patient, test, years, normal(noise))),
        })
    };
    (0..TESTS.len()).filter_map(result).collect()
}

/// Returns a lab value measured `years` after 2021-01-01, with standard normal noise `z`. `test` is an index into
/// [`TESTS`].
fn lab_value(patient: &PatientState, test: usize, years: f64, z: f64) -> f64 {
    match test {
        0 => tenths((patient.hba1c + patient.hba1c_trend * years + 0.12 * z).clamp(3.8, 7.5)),
        1 => round_half_up((patient.glucose + 7.0 * z).clamp(45.0, 170.0)),
        2 => round_half_up((patient.hdl + 3.5 * z).clamp(15.0, 120.0)),
        _ => round_half_up((patient.triglycerides * math::exp(0.2 * z)).clamp(25.0, 1_500.0)),
    }
}
