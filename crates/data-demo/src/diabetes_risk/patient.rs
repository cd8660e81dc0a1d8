//! Latent patient state for the `diabetes-risk` demo dataset: the true values on 2021-01-01 and the resulting diabetes
//! risk.
//!
//! The tables contain only noisy measurements of this state.

use sheaf_numeric::math;

use super::super::sampling::{RandomStreams, UniformDraws, normal, round_half_up, weighted_index};

/// The prediction date, 2021-01-01, in days since the Unix epoch. Features use data before it, and the label comes
/// after it.
pub const AS_OF: i32 = 18_628;
/// The end of the five-year prediction horizon, 2026-01-01.
pub const HORIZON: i32 = 20_454;

/// Regions, with their fraction of patients and their offset to the body mass index.
pub const REGIONS: [(&str, f64, f64); 6] = [
    ("coast", 0.14, -0.5),
    ("east", 0.13, 0.7),
    ("hills", 0.09, -0.3),
    ("north", 0.17, 0.4),
    ("south", 0.21, 0.0),
    ("west", 0.26, 0.1),
];

/// Smoking statuses with their fraction of patients.
pub const SMOKING: [(&str, f64); 3] = [("never", 0.55), ("former", 0.27), ("current", 0.18)];
/// Index of `current` in [`SMOKING`].
const CURRENT_SMOKER: usize = 2;

/// Indices of a patient's random streams. Each stream gives two uniform samples.
mod stream {
    pub const AGE: usize = 0;
    pub const HOME: usize = 1;
    pub const BODY: usize = 2;
    pub const FAMILY: usize = 3;
    pub const METABOLISM: usize = 4;
    pub const LIPIDS: usize = 5;
    pub const PRESSURE: usize = 6;
    pub const STEROID: usize = 7;
    pub const OUTCOME: usize = 8;
    pub const DIAGNOSIS: usize = 9;
    pub const COUNT: usize = 10;
}

/// The latent state of one patient.
#[derive(Debug, Clone, PartialEq)]
pub struct PatientState {
    /// Zero-based index, used as the counter for all of the patient's random samples.
    pub index: u64,
    /// Birth date in days since the Unix epoch.
    pub birth: i32,
    pub male: bool,
    /// Index into [`REGIONS`].
    pub region: usize,
    /// Index into [`SMOKING`].
    pub smoking: usize,
    pub height_cm: f64,
    /// True if a parent or sibling has diabetes.
    pub family_history: bool,
    /// The recorded family history; missing for 8% of patients.
    pub recorded_family_history: Option<bool>,
    /// Age in years on 2021-01-01.
    pub age: f64,
    /// Body mass index in kg/m².
    pub bmi: f64,
    /// Glycated hemoglobin in percent (NGSP).
    pub hba1c: f64,
    /// Yearly increase of `hba1c`.
    pub hba1c_trend: f64,
    /// Fasting glucose, mg/dl.
    pub glucose: f64,
    /// HDL cholesterol, mg/dl.
    pub hdl: f64,
    /// Triglycerides, mg/dl.
    pub triglycerides: f64,
    /// Systolic blood pressure in mmHg.
    pub systolic: f64,
    /// Diastolic blood pressure in mmHg.
    pub diastolic: f64,
    /// True if the patient takes a corticosteroid on 2021-01-01.
    pub steroid: bool,
    /// The logit of a diagnosis, as explained by the state above, without noise.
    pub logit: f64,
    /// Date of the diabetes diagnosis, if any. It is before [`HORIZON`] for positive cases, and in the following year
    /// for a few negative ones.
    pub diagnosis_day: Option<i32>,
}

impl PatientState {
    /// Returns the one-based patient ID used in the tables.
    pub fn id(&self) -> i64 {
        self.index as i64 + 1
    }

    /// Returns the label: true if diabetes is diagnosed within five years.
    #[cfg(test)]
    pub fn diabetes(&self) -> bool {
        self.diagnosis_day.is_some_and(|day| day < HORIZON)
    }
}

/// Generates patients from a seed.
pub struct PatientSampler(RandomStreams<{ stream::COUNT }>);

impl PatientSampler {
    /// Creates a sampler for the given seed.
    pub fn new(seed: u64) -> Self {
        Self(RandomStreams::new(seed, "generate diabetes-risk patient"))
    }

    /// Returns the patient with the given index.
    pub fn at(&self, index: u64) -> PatientState {
        let draws = self.0.at(index);
        let mut patient = sample_demographics(index, &draws);
        sample_clinical_values(&mut patient, &draws);
        patient.logit = logit(&patient);
        patient.diagnosis_day = sample_diagnosis_day(patient.logit, &draws);
        patient
    }
}

/// Samples demographics, body measurements and family history.
fn sample_demographics(index: u64, draws: &UniformDraws<'_>) -> PatientState {
    let (age, sex) = draws.pair(stream::AGE);
    let (region, smoking) = draws.pair(stream::HOME);
    let (base_bmi, height) = draws.pair(stream::BODY);
    let (family, unrecorded_draw) = draws.pair(stream::FAMILY);
    let (_, steroid) = draws.pair(stream::STEROID);
    let age = (54.0 + 14.0 * normal(age)).clamp(30.0, 85.0);
    let male = sex < 0.48;
    let region = weighted_index(REGIONS.iter().map(|r| r.1), 1.0, region);
    let family = family < 0.22;
    let base_bmi = math::exp(3.288 + 0.16 * normal(base_bmi) + 0.002 * (age.min(70.0) - 54.0));
    PatientState {
        index,
        birth: AS_OF - (age * 365.25) as i32,
        male,
        region,
        smoking: weighted_index(SMOKING.iter().map(|s| s.1), 1.0, smoking),
        height_cm: round_half_up(if male { 177.0 } else { 164.0 } + 6.5 * normal(height)).clamp(140.0, 210.0),
        family_history: family,
        recorded_family_history: (unrecorded_draw >= 0.08).then_some(family),
        age,
        bmi: (base_bmi + REGIONS[region].2).clamp(16.0, 58.0),
        steroid: steroid < 0.06,
        ..zeroed_patient()
    }
}

/// Samples the true lab values and blood pressure, without measurement error.
fn sample_clinical_values(patient: &mut PatientState, draws: &UniformDraws<'_>) {
    let (metabolism, trend) = draws.pair(stream::METABOLISM);
    let (hdl, triglycerides) = draws.pair(stream::LIPIDS);
    let (systolic, diastolic) = draws.pair(stream::PRESSURE);
    let (glucose, _) = draws.pair(stream::STEROID);
    // Age and body mass index enter as deviations from typical values.
    let (metabolism, age_offset, bmi_offset) = (normal(metabolism), patient.age - 54.0, patient.bmi - 27.0);
    patient.hba1c = (5.45 + 0.006 * age_offset + 0.022 * bmi_offset + 0.27 * metabolism).clamp(4.2, 6.6);
    patient.hba1c_trend = 0.04 + 0.03 * normal(trend);
    patient.glucose = (94.0 + 20.0 * (patient.hba1c - 5.45) + 7.0 * normal(glucose)).clamp(60.0, 140.0);
    let male_hdl_offset = if patient.male { 9.0 } else { 0.0 };
    patient.hdl = (56.0 - male_hdl_offset - 0.5 * bmi_offset - 4.0 * metabolism + 9.0 * normal(hdl)).clamp(20.0, 110.0);
    patient.triglycerides =
        math::exp(4.75 + 0.02 * bmi_offset + 0.15 * metabolism + 0.35 * normal(triglycerides)).clamp(30.0, 800.0);
    patient.systolic = (124.0 + 0.45 * age_offset + 0.7 * bmi_offset + 9.0 * normal(systolic)).clamp(85.0, 215.0);
    patient.diastolic = (0.5 * patient.systolic + 17.0 + 4.0 * normal(diastolic)).clamp(45.0, 125.0);
}

/// Returns the logit of a diagnosis within five years, given the patient's state.
fn logit(p: &PatientState) -> f64 {
    let weight_if = |condition: bool, weight: f64| if condition { weight } else { 0.0 };
    -3.15 + 0.035 * (p.age - 54.0) + 0.075 * (p.bmi - 27.0) + 2.3 * (p.hba1c - 5.45) + 0.03 * (p.glucose - 94.0)
        - 0.015 * (p.hdl - 52.0)
        + 0.012 * (p.systolic - 125.0)
        + weight_if(p.family_history, 0.6)
        + weight_if(p.smoking == CURRENT_SMOKER, 0.35)
        + weight_if(p.steroid, 0.7)
        + weight_if(p.male, 0.15)
}

/// Standard deviation of the noise in the logit, which no table explains.
const LOGIT_NOISE_STD: f64 = 0.4;

/// Samples the date of a diabetes diagnosis. Of the patients who are not diagnosed before [`HORIZON`], 2% are in the
/// following year.
fn sample_diagnosis_day(logit: f64, draws: &UniformDraws<'_>) -> Option<i32> {
    let (noise, outcome) = draws.pair(stream::OUTCOME);
    let (day, late_diagnosis_draw) = draws.pair(stream::DIAGNOSIS);
    let days = |from: i32, days: i32| from + (day * f64::from(days)) as i32;
    if outcome < math::sigmoid(logit + LOGIT_NOISE_STD * normal(noise)) {
        return Some(days(AS_OF, HORIZON - AS_OF));
    }
    (late_diagnosis_draw < 0.02).then(|| days(HORIZON, 365))
}

/// Returns a placeholder whose fields the sampling functions overwrite.
fn zeroed_patient() -> PatientState {
    PatientState {
        index: 0,
        birth: 0,
        male: false,
        region: 0,
        smoking: 0,
        height_cm: 0.0,
        family_history: false,
        recorded_family_history: None,
        age: 0.0,
        bmi: 0.0,
        hba1c: 0.0,
        hba1c_trend: 0.0,
        glucose: 0.0,
        hdl: 0.0,
        triglycerides: 0.0,
        systolic: 0.0,
        diastolic: 0.0,
        steroid: false,
        logit: 0.0,
        diagnosis_day: None,
    }
}
