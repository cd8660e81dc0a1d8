//! Optional profiling pass over numeric, date and timestamp columns.
//!
//! It computes histograms and weighted moments, and detects two kinds of leakage: columns that perfectly separate the
//! target's classes, and timestamps later than the row's own time. The pass runs only if one of these is needed.

use std::collections::BTreeMap;

use arrow::array::{ArrayRef, RecordBatch};
use serde::Serialize;
use sheaf_job::features::frame::meant;
use sheaf_learn::distributions::ln_gamma;
use sheaf_learn::math::ln;
use sheaf_learn::statistics::category_targets::Tally;
use sheaf_learn::statistics::profile::ColumnProfile;

use super::{Asked, Described, KNOWS, MOST_CLASSES, Rows};
use crate::error::DataError;
use crate::features::distinct::distinct_texts;
use crate::features::kinds::numbers;
use crate::features::{FitError, Type};
use crate::view::reading;

/// Significance level for perfect class separation, which small classes can show by chance.
const BY_CHANCE: f64 = 1e-4;
const DAY_NS: f64 = 86_400e9;

/// A column's name and type.
type Typed = (String, Type);

/// Histogram of a column's finite values, with the conventions of `numpy.histogram`.
#[derive(Debug, Clone, Serialize)]
pub struct Histogram {
    /// The column.
    pub column: String,
    /// Edges of equal-width bins from the minimum to the maximum. Bins include their lower edge, and the last bin also
    /// includes its upper edge.
    pub edges: Vec<f64>,
    /// Row count or total weight of each bin.
    pub counts: Vec<f64>,
}

/// Weighted mean and variance of a column's finite values.
#[derive(Debug, Clone, Serialize)]
pub struct Weighted {
    /// The column.
    pub column: String,
    /// Sum of the weights.
    pub weight: f64,
    /// Mean.
    pub mean: f64,
    /// Variance, ddof 0.
    pub variance: f64,
}

impl Histogram {
    /// Creates an empty histogram, or returns `None` if the column has no values. A constant column gets one bin.
    fn of(profile: &ColumnProfile, bins: u16) -> Option<Self> {
        let known = profile.numbers.as_ref()?;
        let (low, high) = (known.min?, known.max?);
        let bins = if high > low && (high - low).is_finite() { bins.max(1) } else { 1 };
        let inner = (1..bins).map(|bin| low + (high - low) / f64::from(bins) * f64::from(bin));
        let edges = std::iter::once(low).chain(inner).chain([high]).collect();
        Some(Self { column: profile.name.clone(), edges, counts: vec![0.0; usize::from(bins)] })
    }

    fn take(&mut self, x: f64, weight: f64) {
        let bin = self.edges[1..self.counts.len()].partition_point(|edge| *edge <= x);
        self.counts[bin] += weight;
    }
}

/// The range of a column's values within one class.
#[derive(Clone, Copy)]
struct Span {
    rows: f64,
    low: f64,
    high: f64,
}

const NO_SPAN: Span = Span { rows: 0.0, low: f64::INFINITY, high: f64::NEG_INFINITY };

/// Per-row class, weight and time of a batch. Each is empty if it is not needed.
struct Beside {
    classes: Vec<Option<usize>>,
    weights: Vec<f64>,
    times: Option<(Vec<f64>, Type)>,
}

/// Running statistics of one column.
struct Found<'a> {
    column: &'a Typed,
    histogram: Option<Histogram>,
    tally: Tally,
    spans: Vec<Span>,
    later: u64,
}

impl Found<'_> {
    fn take(&mut self, values: &[f64], beside: &Beside) {
        let ty = self.column.1;
        let times = beside.times.as_ref().filter(|_| is_time(ty));
        for (row, x) in values.iter().copied().enumerate().filter(|(_, x)| x.is_finite()) {
            let weight = beside.weights.get(row).copied();
            if let Some(histogram) = &mut self.histogram {
                histogram.take(x, weight.unwrap_or(1.0));
            }
            if let Some(weight) = weight {
                self.tally += Tally { weight, mean: x, deviation: 0.0 };
            }
            if let Some(span) = beside.classes.get(row).copied().flatten().and_then(|class| self.spans.get_mut(class)) {
                *span = Span { rows: span.rows + 1.0, low: span.low.min(x), high: span.high.max(x) };
            }
            if let Some((times, of_row)) = times {
                // A timestamp is truncated to its day when compared with a date.
                self.later += u64::from(if ty == *of_row { x > times[row] } else { day(x, ty) > day(times[row], *of_row) });
            }
        }
    }

    /// Returns whether the classes occupy disjoint value ranges, and this is unlikely to be chance.
    ///
    /// Of the `n!` orderings of the rows, `k! * n_1! * ... * n_k!` separate the `k` classes.
    fn parts_classes(&self) -> bool {
        let mut spans = self.spans.clone();
        spans.sort_by(|a, b| a.low.total_cmp(&b.low));
        let orders = |count: f64| ln_gamma(count + 1.0);
        let parting = orders(spans.len() as f64) + spans.iter().map(|span| orders(span.rows)).sum::<f64>();
        spans.iter().all(|span| span.rows > 0.0)
            && spans.windows(2).all(|pair| pair[0].high < pair[1].low)
            && parting - orders(spans.iter().map(|span| span.rows).sum::<f64>()) < ln(BY_CHANCE)
    }

    /// Adds the column's histogram, weighted moments and warnings to `out`.
    fn tell(self, asked: &Asked, time: Option<&Typed>, out: &mut Described) {
        let (name, ty) = self.column;
        let is_told = out.target.iter().any(|told| told.column == *name && told.share >= KNOWS);
        if let Some(target) = asked.target.as_ref().filter(|target| *target != name && !is_told && self.parts_classes()) {
            out.warnings.push(format!("`{name}` alone separates the classes of `{target}`: possible target leakage"));
        }
        if let Some((time, _)) = time.filter(|_| self.later > 0 && asked.target.as_ref() != Some(name)) {
            out.warnings.push(format!("`{name}` is after `{time}` in {} of {} rows: possible leakage from the future", self.later, out.rows));
        }
        let Tally { weight, mean, deviation } = self.tally;
        if weight > 0.0 && !is_time(*ty) && asked.weight.as_ref() != Some(name) {
            out.weighted.push(Weighted { column: name.clone(), weight, mean, variance: deviation / weight });
        }
        out.histograms.extend(self.histogram);
    }
}

impl Rows<'_> {
    /// Runs the extra pass and adds its results to `out`. Reads no rows if none of its analyses apply.
    pub(super) async fn closer(&self, asked: &Asked, typed: &[Typed], out: &mut Described) -> Result<(), DataError> {
        let weight = named(typed, asked.weight.as_deref(), Type::is_number, "numbers")?;
        let of_job = typed.iter().find(|(name, ty)| self.job.columns.time.as_ref() == Some(name) && is_time(*ty));
        let time = named(typed, asked.time.as_deref(), is_time, "dates or times")?.or(of_job);
        let time = time.filter(|_| typed.iter().filter(|(_, ty)| is_time(*ty)).count() > 1);
        let profile = |name: &str| out.columns.iter().find(|column| column.name == name);
        let few = asked.target.as_deref().and_then(profile).filter(|target| target.exact && target.distinct <= MOST_CLASSES);
        let classes = few.map_or(0, |target| target.distinct as usize);
        let target = typed.iter().find(|(name, _)| classes > 1 && asked.target.as_ref() == Some(name));
        if asked.bins.is_none() && weight.or(time).or(target).is_none() {
            return Ok(());
        }
        let mut all = Vec::new();
        for column in typed.iter().filter(|(_, ty)| *ty != Type::Text) {
            let bins = asked.bins.filter(|_| column.1 != Type::Bool);
            let histogram = bins.and_then(|bins| Histogram::of(profile(&column.0)?, bins));
            all.push(Found { column, histogram, tally: Tally::default(), spans: vec![NO_SPAN; classes], later: 0 });
        }
        let mut met = BTreeMap::new();
        let mut read = self.local.prepared(self.job, self.now_ns, None).await?;
        while let Some(batch) = read.next().await? {
            let beside = Beside {
                classes: target.map(|target| classes_of(&batch, target, &mut met)).transpose()?.unwrap_or_default(),
                weights: weight.map(|weight| weights_of(&batch, weight)).transpose()?.unwrap_or_default(),
                times: time.map(|time| values_of(&batch, time).map(|times| (times, time.1))).transpose()?,
            };
            for found in &mut all {
                let values = values_of(&batch, found.column)?;
                found.take(&values, &beside);
            }
        }
        for found in all {
            found.tell(asked, time, out);
        }
        Ok(())
    }
}

fn is_time(ty: Type) -> bool {
    matches!(ty, Type::Date | Type::Timestamp)
}

fn day(time: f64, ty: Type) -> f64 {
    if ty == Type::Date { time } else { (time / DAY_NS).floor() }
}

/// Looks up the column `name`, if given, and checks its type with `fits`. `what` describes the expected type in the
/// error.
fn named<'a>(typed: &'a [Typed], name: Option<&str>, fits: fn(Type) -> bool, what: &str) -> Result<Option<&'a Typed>, DataError> {
    let Some(name) = name else { return Ok(None) };
    let message = match typed.iter().find(|(known, _)| known == name) {
        Some(column) if fits(column.1) => return Ok(Some(column)),
        Some((_, ty)) => format!("`{name}` has type {}, but must contain {what}; cast it in a SELECT", ty.name()),
        None => {
            let hint = meant(name, typed.iter().map(|(known, _)| known.as_str()), "there are:");
            format!("unknown column `{name}`: {hint}")
        }
    };
    Err(DataError::input("profile", message))
}

fn array_of(batch: &RecordBatch, column: &Typed) -> Result<ArrayRef, FitError> {
    reading(batch.schema_ref(), &column.0, None)?.read(batch)
}

fn values_of(batch: &RecordBatch, column: &Typed) -> Result<Vec<f64>, FitError> {
    Ok(numbers(&array_of(batch, column)?, column.1))
}

fn weights_of(batch: &RecordBatch, column: &Typed) -> Result<Vec<f64>, DataError> {
    let weights = values_of(batch, column)?;
    if weights.iter().all(|weight| weight.is_finite() && *weight >= 0.0) {
        return Ok(weights);
    }
    let message = format!("`{}` has a missing, infinite or negative weight: correct it in a SELECT", column.0);
    Err(DataError::input("profile", message))
}

/// Returns the class index of each row, or `None` where the target is missing. Classes are numbered in order of first
/// appearance.
fn classes_of(batch: &RecordBatch, target: &Typed, met: &mut BTreeMap<Vec<u8>, usize>) -> Result<Vec<Option<usize>>, FitError> {
    let (codes, values) = distinct_texts(&array_of(batch, target)?, target.1)?;
    let mut places: Vec<Option<usize>> = vec![None; values.len()];
    let class = |code: &u32| {
        let (at, next) = (*code as usize, met.len());
        Some(*places.get_mut(at)?.get_or_insert_with(|| *met.entry(values[at].to_vec()).or_insert(next)))
    };
    Ok(codes.iter().map(class).collect())
}
