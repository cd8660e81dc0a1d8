//! The features of an imported model: the input column of each, and the preprocessing steps that are applied to it.
//!
//! The format readers produce [`ImportedFeature`]s, and [`lower`] converts them into the operations of a Sheaf feature
//! pipeline.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_job_spec::features::FeatureOp;
use sheaf_job_spec::features::op::{AffineOp, CategoryLookupOp, FillOp, OneHotOp, ProductOp, SqlColumn, UnknownCategoryPolicy};
use sheaf_table_spec::feature_type::FeatureType;
use sheaf_table_spec::quote_identifier;

use super::ImportError;

/// A feature: an input column and its preprocessing.
#[derive(Debug, Clone, PartialEq)]
pub struct ImportedFeature {
    /// The name of the input column.
    pub input: String,
    /// The type that the input column is read as.
    pub data_type: FeatureType,
    /// The preprocessing steps, in order.
    pub steps: Vec<PreprocessingStep>,
    /// The suffix that is appended to the input's name if several features come from that input, such as `=Bath`.
    pub suffix: Option<String>,
    /// Whether the file names the column's categories, so that the library takes it as a pandas categorical.
    pub is_pandas_category: bool,
}

/// A preprocessing step.
#[derive(Debug, Clone, PartialEq)]
pub enum PreprocessingStep {
    /// Replaces missing values with this value, given as its canonical string.
    Fill(String),
    /// Treats 0 as missing, along with the values that LightGBM does not distinguish from 0.
    ZeroIsMissing,
    /// Treats the values in this closed interval as missing.
    MissingBetween(f64, f64),
    /// Outputs 1 for a missing value and 0 otherwise.
    MissingIndicator,
    /// Shifts and scales.
    Scale(AffineScaling),
    /// Encodes each category as its index in this list.
    CategoryIndex(Vec<String>),
    /// Maps categories to numbers with a lookup table.
    Lookup {
        /// Each category with its number.
        numbers: Vec<(String, f64)>,
        /// The number for an unknown category. If `None`, unknown categories become missing values.
        unseen: Option<f64>,
        /// The number for a missing value. If `None`, missing values stay missing.
        missing: Option<f64>,
        /// Whether an unknown category is an error.
        strict: bool,
    },
}

impl ImportedFeature {
    /// Creates a feature without preprocessing.
    pub fn from_column(input: impl Into<String>, data_type: FeatureType) -> Self {
        Self { input: input.into(), data_type, steps: Vec::new(), suffix: None, is_pandas_category: false }
    }

    /// Appends a step.
    #[must_use]
    pub fn with_step(mut self, mut step: PreprocessingStep) -> Self {
        // An imputer in front of an encoder becomes part of the encoder, which then reads the input without a copy.
        if let (Some(PreprocessingStep::Fill(value)), PreprocessingStep::Lookup { numbers, unseen, missing, .. }) =
            (self.steps.last(), &mut step)
        {
            *missing = numbers.iter().find(|(name, _)| name == value).map(|(_, number)| *number).or(*unseen);
            self.steps.pop();
        }
        self.steps.push(step);
        self
    }

    /// Returns whether trees split this feature by sets of categories.
    pub fn is_categorical(&self) -> bool {
        matches!(self.steps.last(), Some(PreprocessingStep::CategoryIndex(_)))
    }

    /// Returns the approximate size of a copy in bytes.
    pub fn estimate_bytes(&self) -> usize {
        let text_bytes = |text: &String| size_of::<(String, f64)>() + text.len();
        let heap_bytes = |step: &PreprocessingStep| match step {
            PreprocessingStep::Fill(value) => value.len(),
            PreprocessingStep::CategoryIndex(names) => names.iter().map(text_bytes).sum(),
            PreprocessingStep::Lookup { numbers, .. } => numbers.iter().map(|(name, _)| text_bytes(name)).sum(),
            _ => 0,
        };
        let step_bytes: usize = self.steps.iter().map(|step| size_of::<PreprocessingStep>() + heap_bytes(step)).sum();
        size_of::<Self>() + self.input.len() + step_bytes
    }

    /// Returns the name of the feature if several come from one input.
    fn derived_name(&self) -> String {
        match (&self.suffix, self.steps.as_slice()) {
            (Some(suffix), _) => format!("{}{suffix}", self.input),
            (None, []) => self.input.clone(),
            (None, [PreprocessingStep::Lookup { numbers, .. }, ..]) if numbers.len() == 1 => {
                format!("{}={}", self.input, numbers[0].0)
            }
            _ => format!("{}_changed", self.input),
        }
    }

    /// Checks that each step accepts the type of its input, and that its parameters can be stored.
    ///
    /// # Errors
    /// Returns an error if a string is used as a number, a step follows `CategoryIndex`, or a parameter is not finite.
    pub fn validate(&self) -> Result<(), ImportError> {
        let mut is_text = self.data_type == FeatureType::Text;
        let string_as_number_error = || {
            let message = format!("the model uses the string column `{}` as a number", self.input);
            ImportError::new(message, "encode the column in the pipeline, or convert it to numbers before training")
        };
        for (index, step) in self.steps.iter().enumerate() {
            let is_valid = match step {
                PreprocessingStep::ZeroIsMissing | PreprocessingStep::MissingBetween(..) | PreprocessingStep::Scale(_)
                    if is_text =>
                {
                    return Err(string_as_number_error());
                }
                PreprocessingStep::Fill(value) => {
                    is_text || self.data_type.can_represent(value) || FeatureType::Float64.can_represent(value)
                }
                PreprocessingStep::Scale(scaling) => scaling.shift.is_finite() && scaling.multiplier().is_finite(),
                PreprocessingStep::CategoryIndex(_) => index + 1 == self.steps.len(),
                PreprocessingStep::Lookup { numbers, unseen, missing, .. } => {
                    numbers.iter().map(|(_, number)| number).chain(unseen).chain(missing).all(|number| number.is_finite())
                }
                PreprocessingStep::ZeroIsMissing
                | PreprocessingStep::MissingBetween(..)
                | PreprocessingStep::MissingIndicator => true,
            };
            if !is_valid {
                return Err(ImportError::corrupt(format!(
                    "preprocessing step {} of column `{}` is invalid",
                    index + 1,
                    self.input
                )));
            }
            // Every step except `Fill` outputs a number or a category index.
            is_text &= matches!(step, PreprocessingStep::Fill(_));
        }
        if is_text { Err(string_as_number_error()) } else { Ok(()) }
    }
}

/// Features that were lowered to the row operations of a pipeline.
pub struct LoweredFeatures {
    /// The input columns with their types, sorted by name.
    pub inputs: Vec<(String, FeatureType)>,
    /// The row operations.
    pub ops: Vec<FeatureOp>,
    /// The names of the features.
    pub names: Vec<String>,
}

/// Converts features into row operations. A feature keeps the name of its input unless it shares that input with
/// others.
///
/// # Errors
/// Returns an error if two features read one input as incompatible types.
pub fn lower(features: &[ImportedFeature]) -> Result<LoweredFeatures, ImportError> {
    // The type of each input column, and the number of features that read it.
    let mut inputs: BTreeMap<&str, (FeatureType, usize)> = BTreeMap::new();
    for column in features {
        let (data_type, use_count) = inputs.entry(&column.input).or_insert((column.data_type, 0));
        *use_count += 1;
        if *data_type != column.data_type {
            if !(data_type.is_number() && column.data_type.is_number()) {
                let (name, first, second) = (&column.input, data_type.name(), column.data_type.name());
                let message = format!("the model reads column `{name}` both as {first} and as {second}");
                return Err(ImportError::new(message, "give each use its own copy of the column, and retrain the model"));
            }
            *data_type = FeatureType::Float64;
        }
    }
    let mut lowered = LoweredFeatures { inputs: Vec::new(), ops: Vec::new(), names: Vec::new() };
    let mut used_names: BTreeMap<String, usize> = inputs.keys().map(|name| ((*name).to_owned(), 1)).collect();
    let mut passthrough_inputs = BTreeSet::new();
    for column in features {
        let (mut data_type, use_count) = inputs[column.input.as_str()];
        // A feature keeps its input's column if it is the only reader, or the first that reads it without
        // preprocessing.
        let in_place = use_count == 1 || (column.steps.is_empty() && passthrough_inputs.insert(&column.input));
        let name = if in_place { column.input.clone() } else { reserve_name(column.derived_name(), &mut used_names) };
        let mut source = &column.input;
        // Only these steps can write to a different column than they read, so the others need a copy.
        if !in_place
            && !matches!(column.steps.first(), Some(PreprocessingStep::Lookup { .. } | PreprocessingStep::MissingIndicator))
        {
            lowered.ops.push(copy_column(source, &name, data_type));
            source = &name;
        }
        for step in &column.steps {
            let op = lower_step(step, source, &name, data_type);
            (source, data_type) = (&name, op.output_type().unwrap_or(data_type));
            lowered.ops.push(op);
        }
        lowered.names.push(name);
    }
    lowered.inputs = inputs.into_iter().map(|(name, (data_type, _))| (name.to_owned(), data_type)).collect();
    Ok(lowered)
}

/// Returns `name`, with a number appended if it is in use. `used_names` holds the last number that was tried for each
/// name.
fn reserve_name(name: String, used_names: &mut BTreeMap<String, usize>) -> String {
    let mut candidate = name.clone();
    while used_names.contains_key(&candidate) {
        let number = used_names.entry(name.clone()).or_insert(1);
        *number += 1;
        candidate = format!("{name}_{number}");
    }
    used_names.insert(candidate.clone(), 1);
    candidate
}

/// Returns an operation that copies a column. For f64, it is a product with one factor, which needs no SQL.
fn copy_column(from: &str, to: &str, data_type: FeatureType) -> FeatureOp {
    match data_type {
        FeatureType::Float64 => FeatureOp::Product(ProductOp { output: to.to_owned(), factors: vec![(from.to_owned(), 1)] }),
        _ => sql_op(quote_identifier(from), from, to, data_type),
    }
}

/// Returns an operation that evaluates a SQL expression over the column `from` and writes the column `to`.
fn sql_op(expression: String, from: &str, to: &str, data_type: FeatureType) -> FeatureOp {
    FeatureOp::Sql(SqlColumn {
        expression,
        params: BTreeMap::new(),
        reads: vec![from.to_owned()],
        data_type,
        column: to.to_owned(),
    })
}

/// Converts one step into an operation that reads the column `from`, of type `data_type`. Only a lookup or a missing
/// indicator can write to a different column `to`.
fn lower_step(step: &PreprocessingStep, from: &str, to: &str, data_type: FeatureType) -> FeatureOp {
    let column = from.to_owned();
    match step {
        PreprocessingStep::Fill(value) => {
            let data_type = if data_type.can_represent(value) { data_type } else { FeatureType::Float64 };
            FeatureOp::Fill(FillOp { column, value: value.clone(), data_type })
        }
        PreprocessingStep::Scale(scaling) => {
            FeatureOp::Affine(AffineOp { column, shift: scaling.shift, scale: scaling.multiplier() })
        }
        // LightGBM treats magnitudes up to 1e-35 as zero.
        PreprocessingStep::ZeroIsMissing => {
            let x = quote_identifier(from);
            sql_op(format!("CASE WHEN abs({x}) > 1e-35 THEN {x} END"), from, to, data_type)
        }
        PreprocessingStep::MissingBetween(low, high) => {
            let x = format!("CAST({} AS DOUBLE)", quote_identifier(from));
            let is_present = format!("{x} < CAST('{low:e}' AS DOUBLE) OR {x} > CAST('{high:e}' AS DOUBLE)");
            sql_op(format!("CASE WHEN {is_present} THEN {x} END"), from, to, FeatureType::Float64)
        }
        PreprocessingStep::MissingIndicator => FeatureOp::MissingIndicator { column, output: to.to_owned() },
        PreprocessingStep::CategoryIndex(names) => FeatureOp::OneHot(OneHotOp {
            column,
            names: names.clone(),
            dropped: None,
            unknown: UnknownCategoryPolicy::Zero,
            encodes_nulls: false,
        }),
        PreprocessingStep::Lookup { numbers, unseen, missing, strict } => {
            let (names, numbers) = numbers.iter().cloned().unzip();
            let output = (from != to).then(|| to.to_owned());
            FeatureOp::CategoryLookup(CategoryLookupOp {
                names,
                encoded_values: numbers,
                unseen: *unseen,
                missing: *missing,
                strict: *strict,
                output,
                ..CategoryLookupOp::unfitted(from)
            })
        }
    }
}

/// `(x − shift) · factor` or `(x − shift) / factor`, with the rounding of the library that applies it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AffineScaling {
    /// Subtracted first.
    pub shift: f64,
    /// The multiplier or divisor.
    pub factor: f64,
    /// Whether the factor is a divisor.
    pub divides: bool,
    /// Whether the input and each result are rounded to f32.
    pub rounds_to_f32: bool,
}

impl AffineScaling {
    /// A cast to f32.
    pub const CAST_TO_F32: Self = Self { shift: 0.0, factor: 1.0, divides: false, rounds_to_f32: true };

    /// Returns the factor as a multiplier.
    pub fn multiplier(&self) -> f64 {
        if self.divides { 1.0 / self.factor } else { self.factor }
    }

    pub(super) fn apply(&self, x: f64) -> f64 {
        let round = |x: f64| if self.rounds_to_f32 { round_to_f32(x) } else { x };
        let centered = round(round(x) - self.shift);
        round(if self.divides { centered / self.factor } else { centered * self.factor })
    }
}

/// Rounds to the nearest f32.
pub fn round_to_f32(x: f64) -> f64 {
    f64::from(x as f32)
}
