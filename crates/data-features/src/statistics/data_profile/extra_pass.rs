//! Optional last pass of the data profiler, over numeric, date and timestamp columns.
//!
//! It computes histograms and weighted moments, and detects two kinds of leakage: columns that perfectly separate the
//! target's classes, and timestamps later than the row's own time. The profiler reads the rows again only if one of
//! these is needed.

use std::collections::BTreeMap;

use arrow::array::{ArrayRef, RecordBatch};
use serde::Serialize;
use sheaf_data_formats::types::index_by_name;
use sheaf_data_storage::error::DataError;
use sheaf_errors::suggest::suggest_name;
use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_numeric::distributions::ln_gamma;
use sheaf_numeric::math::ln;
use sheaf_numeric::moments::WeightedMoments;

use super::{DataProfileOptions, DataProfileReport, LEAKAGE_THRESHOLD, MAX_CLASSES};
use crate::encoding::column_reader;
use crate::features::column_types::to_f64;
use crate::features::distinct::distinct_strings;
use crate::features::{FeatureType, FitError};

/// Significance level for perfect class separation, which small classes can show by chance.
const SEPARATION_P_VALUE: f64 = 1e-4;
const NS_PER_DAY: f64 = 86_400e9;

/// A column's name and type.
type TypedColumn = (String, FeatureType);

/// Histogram of a column's finite values, with the conventions of `numpy.histogram`.
#[derive(Debug, Clone, Serialize)]
pub struct ColumnHistogram {
    /// The column name.
    pub column: String,
    /// Edges of equal-width bins from the minimum to the maximum. Bins include their lower edge, and the last bin also
    /// includes its upper edge.
    pub edges: Vec<f64>,
    /// Row count or total weight of each bin.
    pub counts: Vec<f64>,
}

/// Weighted mean and variance of a column's finite values.
#[derive(Debug, Clone, Serialize)]
pub struct WeightedSummary {
    /// The column name.
    pub column: String,
    /// Sum of the weights.
    pub weight: f64,
    /// The weighted mean.
    pub mean: f64,
    /// The weighted population variance (no correction for degrees of freedom).
    pub variance: f64,
}

impl ColumnHistogram {
    /// Creates an empty histogram, or returns `None` if the column has no values. A constant column gets one bin.
    fn for_column(profile: &ColumnProfile, bins: u16) -> Option<Self> {
        let stats = profile.numbers.as_ref()?;
        let (low, high) = (stats.min?, stats.max?);
        let bins = if high > low && (high - low).is_finite() { bins.max(1) } else { 1 };
        let inner_edges = (1..bins).map(|bin| low + (high - low) / f64::from(bins) * f64::from(bin));
        let edges = std::iter::once(low).chain(inner_edges).chain([high]).collect();
        Some(Self { column: profile.name.clone(), edges, counts: vec![0.0; usize::from(bins)] })
    }

    /// Adds `weight` to the bin that contains `x`.
    fn add(&mut self, x: f64, weight: f64) {
        let bin = self.edges[1..self.counts.len()].partition_point(|edge| *edge <= x);
        self.counts[bin] += weight;
    }
}

/// The range of a column's values within one class.
#[derive(Clone, Copy)]
struct ClassRange {
    rows: f64,
    low: f64,
    high: f64,
}

const EMPTY_RANGE: ClassRange = ClassRange { rows: 0.0, low: f64::INFINITY, high: f64::NEG_INFINITY };

/// The class, weight and time of each row of a batch. An attribute that is not needed is empty or `None`.
struct RowAttributes {
    classes: Vec<Option<usize>>,
    weights: Vec<f64>,
    times: Option<(Vec<f64>, FeatureType)>,
}

/// Running statistics of one column.
struct ColumnAccumulator {
    column: TypedColumn,
    histogram: Option<ColumnHistogram>,
    moments: WeightedMoments,
    /// The range of the values in each target class.
    class_ranges: Vec<ClassRange>,
    /// The number of rows in which this column is later than the row's time column.
    future_rows: u64,
}

impl ColumnAccumulator {
    /// Adds the column's values from one batch. Values that are not finite are ignored.
    fn update(&mut self, values: &[f64], attributes: &RowAttributes) {
        let ty = self.column.1;
        let times = attributes.times.as_ref().filter(|_| is_temporal(ty));
        for (row, x) in values.iter().copied().enumerate().filter(|(_, x)| x.is_finite()) {
            let weight = attributes.weights.get(row).copied();
            if let Some(histogram) = &mut self.histogram {
                histogram.add(x, weight.unwrap_or(1.0));
            }
            if let Some(weight) = weight {
                self.moments += WeightedMoments { weight, mean: x, squared_deviations: 0.0 };
            }
            if let Some(range) = attributes.classes.get(row).copied().flatten().and_then(|class| self.class_ranges.get_mut(class))
            {
                *range = ClassRange { rows: range.rows + 1.0, low: range.low.min(x), high: range.high.max(x) };
            }
            if let Some((times, row_time_type)) = times {
                // A timestamp is truncated to its day when compared with a date.
                self.future_rows += u64::from(if ty == *row_time_type {
                    x > times[row]
                } else {
                    epoch_day(x, ty) > epoch_day(times[row], *row_time_type)
                });
            }
        }
    }

    /// Returns whether the classes occupy disjoint value ranges, and this is unlikely to be chance.
    ///
    /// Of the `n!` orderings of the rows, `k! * n_1! * ... * n_k!` separate the `k` classes.
    fn separates_classes(&self) -> bool {
        let mut ranges = self.class_ranges.clone();
        ranges.sort_by(|a, b| a.low.total_cmp(&b.low));
        // Compute the probability in log space, because the factorials overflow.
        let ln_factorial = |count: f64| ln_gamma(count + 1.0);
        let ln_separating = ln_factorial(ranges.len() as f64) + ranges.iter().map(|range| ln_factorial(range.rows)).sum::<f64>();
        ranges.iter().all(|range| range.rows > 0.0)
            && ranges.windows(2).all(|pair| pair[0].high < pair[1].low)
            && ln_separating - ln_factorial(ranges.iter().map(|range| range.rows).sum::<f64>()) < ln(SEPARATION_P_VALUE)
    }

    /// Adds the column's histogram, weighted moments and warnings to `report`.
    fn report(self, options: &DataProfileOptions, time: Option<&TypedColumn>, report: &mut DataProfileReport) {
        let (name, ty) = &self.column;
        // Do not warn twice about a column that the first pass already reported as leaking the target.
        let already_reported = report
            .target
            .iter()
            .take_while(|association| association.explained_fraction >= LEAKAGE_THRESHOLD)
            .any(|association| association.column == *name);
        if let Some(target) =
            options.target.as_ref().filter(|target| *target != name && !already_reported && self.separates_classes())
        {
            report.warnings.push(format!("`{name}` alone separates the classes of `{target}`: possible target leakage"));
        }
        if let Some((time, _)) = time.filter(|_| self.future_rows > 0 && options.target.as_ref() != Some(name)) {
            report.warnings.push(format!(
                "`{name}` is after `{time}` in {} of {} rows: possible leakage from the future",
                self.future_rows, report.rows
            ));
        }
        let WeightedMoments { weight, mean, squared_deviations: deviation } = self.moments;
        if weight > 0.0 && !is_temporal(*ty) && options.weight.as_ref() != Some(name) {
            report.weighted.push(WeightedSummary { column: name.clone(), weight, mean, variance: deviation / weight });
        }
        report.histograms.extend(self.histogram);
    }
}

/// The state of the pass.
pub(super) struct ExtraPass {
    target: Option<TypedColumn>,
    weight: Option<TypedColumn>,
    time: Option<TypedColumn>,
    accumulators: Vec<ColumnAccumulator>,
    class_indices: BTreeMap<Vec<u8>, usize>,
    /// Whether any rows have been added.
    pub(super) has_rows: bool,
}

impl ExtraPass {
    /// Returns `None` if none of the analyses apply.
    pub(super) fn plan(
        options: &DataProfileOptions,
        job_time: Option<&String>,
        typed_columns: &[TypedColumn],
        report: &DataProfileReport,
    ) -> Result<Option<Self>, DataError> {
        let weight = find_column(typed_columns, options.weight.as_deref(), FeatureType::is_number, "numbers")?;
        let job_time = typed_columns.iter().find(|(name, ty)| job_time == Some(name) && is_temporal(*ty));
        let time = find_column(typed_columns, options.time.as_deref(), is_temporal, "dates or times")?.or(job_time);
        // Looking for future timestamps requires a second time column to compare with.
        let time = time.filter(|_| typed_columns.iter().filter(|(_, ty)| is_temporal(*ty)).count() > 1);
        let profiles: BTreeMap<&str, &ColumnProfile> =
            report.columns.iter().map(|column| (column.name.as_str(), column)).collect();
        let profile = |name: &str| profiles.get(name).copied();
        // Check class separation only if the target's distinct count is exact and small enough for classification.
        let class_target =
            options.target.as_deref().and_then(profile).filter(|target| target.exact && target.distinct <= MAX_CLASSES);
        let class_count = class_target.map_or(0, |target| target.distinct as usize);
        let target = typed_columns.iter().find(|(name, _)| class_count > 1 && options.target.as_ref() == Some(name));
        if options.bins.is_none() && weight.or(time).or(target).is_none() {
            return Ok(None);
        }
        let mut accumulators = Vec::new();
        for column in typed_columns.iter().filter(|(_, ty)| *ty != FeatureType::Text) {
            let bins = options.bins.filter(|_| column.1 != FeatureType::Bool);
            let histogram = bins.and_then(|bins| ColumnHistogram::for_column(profile(&column.0)?, bins));
            accumulators.push(ColumnAccumulator {
                column: column.clone(),
                histogram,
                moments: WeightedMoments::default(),
                class_ranges: vec![EMPTY_RANGE; class_count],
                future_rows: 0,
            });
        }
        Ok(Some(Self {
            target: target.cloned(),
            weight: weight.cloned(),
            time: time.cloned(),
            accumulators,
            class_indices: BTreeMap::new(),
            has_rows: false,
        }))
    }

    /// Adds the next rows.
    pub(super) fn update(&mut self, batch: &RecordBatch) -> Result<(), DataError> {
        let classes = self.target.as_ref().map(|target| read_classes(batch, target, &mut self.class_indices));
        let attributes = RowAttributes {
            classes: classes.transpose()?.unwrap_or_default(),
            weights: self.weight.as_ref().map(|weight| read_weights(batch, weight)).transpose()?.unwrap_or_default(),
            times: self.time.as_ref().map(|time| read_values(batch, time).map(|times| (times, time.1))).transpose()?,
        };
        let positions = index_by_name(batch.schema_ref());
        for accumulator in &mut self.accumulators {
            let column =
                batch.project(&[positions[accumulator.column.0.as_str()]]).map_err(|e| DataError::internal("profile", e))?;
            let values = read_values(&column, &accumulator.column)?;
            accumulator.update(&values, &attributes);
        }
        self.has_rows = true;
        Ok(())
    }

    /// Adds the results to a report that has the associations with the target.
    pub(super) fn report(self, options: &DataProfileOptions, report: &mut DataProfileReport) {
        for accumulator in self.accumulators {
            accumulator.report(options, self.time.as_ref(), report);
        }
    }
}

fn is_temporal(ty: FeatureType) -> bool {
    matches!(ty, FeatureType::Date | FeatureType::Timestamp)
}

/// Returns the day of a date or timestamp, in days since the Unix epoch.
fn epoch_day(time: f64, ty: FeatureType) -> f64 {
    if ty == FeatureType::Date { time } else { (time / NS_PER_DAY).floor() }
}

/// Looks up the column `name`, if given, and checks its type with `accepts_type`. `expected` describes the expected
/// type in the error.
fn find_column<'a>(
    typed_columns: &'a [TypedColumn],
    name: Option<&str>,
    accepts_type: fn(FeatureType) -> bool,
    expected: &str,
) -> Result<Option<&'a TypedColumn>, DataError> {
    let Some(name) = name else { return Ok(None) };
    let message = match typed_columns.iter().find(|(candidate, _)| candidate == name) {
        Some(column) if accepts_type(column.1) => return Ok(Some(column)),
        Some((_, ty)) => format!("`{name}` has type {}, but must contain {expected}; cast it in a SELECT", ty.name()),
        None => {
            let hint = suggest_name(name, typed_columns.iter().map(|(candidate, _)| candidate.as_str()), "available columns:");
            format!("unknown column `{name}`: {hint}")
        }
    };
    Err(DataError::input("profile", message))
}

fn read_column(batch: &RecordBatch, column: &TypedColumn) -> Result<ArrayRef, FitError> {
    column_reader(batch.schema_ref(), &column.0, None)?.read(batch)
}

fn read_values(batch: &RecordBatch, column: &TypedColumn) -> Result<Vec<f64>, FitError> {
    Ok(to_f64(&read_column(batch, column)?, column.1))
}

/// Reads the weight column, and returns an error if a weight is missing, infinite or negative.
fn read_weights(batch: &RecordBatch, column: &TypedColumn) -> Result<Vec<f64>, DataError> {
    let weights = read_values(batch, column)?;
    if weights.iter().all(|weight| weight.is_finite() && *weight >= 0.0) {
        return Ok(weights);
    }
    let message = format!("`{}` has a missing, infinite or negative weight: correct it in a SELECT", column.0);
    Err(DataError::input("profile", message))
}

/// Returns the class index of each row, or `None` where the target is missing. Classes are numbered in order of first
/// appearance.
fn read_classes(
    batch: &RecordBatch,
    target: &TypedColumn,
    class_indices: &mut BTreeMap<Vec<u8>, usize>,
) -> Result<Vec<Option<usize>>, FitError> {
    let (codes, values) = distinct_strings(&read_column(batch, target)?, target.1)?;
    // Dictionary codes are local to this batch, so map them to class indices that are stable across batches.
    let mut class_by_code: Vec<Option<usize>> = vec![None; values.len()];
    let class_of_code = |code: &u32| {
        let (position, next_class) = (*code as usize, class_indices.len());
        Some(
            *class_by_code
                .get_mut(position)?
                .get_or_insert_with(|| *class_indices.entry(values[position].to_vec()).or_insert(next_class)),
        )
    };
    Ok(codes.iter().map(class_of_code).collect())
}
