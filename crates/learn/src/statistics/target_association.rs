//! Feature-target association: this pass, registered as `relations`, collects the statistics for univariate tests
//! (chi-squared, ANOVA, mutual information).
//!
//! * Numeric column, class target: the count, mean and squared deviations in each class.
//! * Numeric column, numeric target: the sums of squares and cross products.
//! * Categorical column, class target: the contingency table.
//! * Categorical column, numeric target: the target moments of each category.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use super::category_targets::WeightedMoments;
use super::{
    PerColumn, SinglePass, SinglePassAlgorithm, SortedRuns, SplitChoice, column_names, merge_runs, numeric_values, parse_params,
    runs_from_sorted,
};
use crate::algorithm::{LearnError, MergeablePartial};
use crate::distributions::{chi_squared_survival, f_survival};
use crate::math::ln;
use crate::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use crate::shard::{EncodedColumn, EncodedShard};

/// The result of `relations`, with every column in schema order. Empty if there are no training rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TargetAssociationOutput {
    /// The name of each column, and its association with the target.
    pub columns: Vec<(String, AssociationStatistics)>,
}

/// The sufficient statistics of the association between a column and the target.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AssociationStatistics {
    /// The moments of a numeric column in each target class. Weights are row counts, and missing values are skipped.
    ByClass(Vec<WeightedMoments>),
    /// The joint moments of a numeric column and a numeric target.
    Joint(JointMoments),
    /// The contingency table of categories by class. Missing values, if any, form the first category.
    Table(Vec<Vec<u64>>),
    /// The moments of a numeric target in each category.
    Grouped(Vec<WeightedMoments>),
}

/// The result of a statistical test.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct HypothesisTestResult {
    /// The test statistic, such as χ² or F.
    pub statistic: f64,
    /// The p-value under the null hypothesis, such as independence of the column and the target.
    pub p_value: f64,
}

impl AssociationStatistics {
    /// Runs the test that suits the column and target types: Pearson's χ² test, a one-way ANOVA, or the F-test of a
    /// simple linear regression.
    pub fn test(&self) -> HypothesisTestResult {
        match self {
            AssociationStatistics::Table(rows) => chi_squared(rows),
            AssociationStatistics::ByClass(groups) | AssociationStatistics::Grouped(groups) => anova_f_test(groups),
            AssociationStatistics::Joint(joint) => {
                let df = joint.rows - 2.0;
                let r_squared =
                    joint.cross_product * joint.cross_product / (joint.squared_deviations[0] * joint.squared_deviations[1]);
                let statistic = if r_squared >= 1.0 { f64::INFINITY } else { r_squared / (1.0 - r_squared) * df };
                HypothesisTestResult { statistic, p_value: f_survival(statistic, 1.0, df) }
            }
        }
    }

    /// Returns the strength of the association, from 0 to 1.
    ///
    /// For a numeric target, this is the fraction of its variance that the column explains. For a contingency table, it
    /// is the explained fraction of the class entropy (Theil's U). For a numeric column and a class target, it is the
    /// fraction of the column's variance that lies between the classes.
    pub fn explained_fraction(&self) -> f64 {
        let fraction = match self {
            AssociationStatistics::Table(rows) => {
                let (total, _, by_class) = margins(rows);
                let fraction = |class: &f64| class / total;
                let entropy: f64 = by_class.iter().map(fraction).filter(|p| *p > 0.0).map(|p| -p * ln(p)).sum();
                self.mutual_information().unwrap_or(0.0) / entropy
            }
            AssociationStatistics::ByClass(groups) | AssociationStatistics::Grouped(groups) => {
                let overall: WeightedMoments = groups.iter().copied().sum();
                1.0 - groups.iter().map(|group| group.squared_deviations).sum::<f64>() / overall.squared_deviations
            }
            AssociationStatistics::Joint(joint) => {
                joint.cross_product * joint.cross_product / (joint.squared_deviations[0] * joint.squared_deviations[1])
            }
        };
        if fraction.is_finite() { fraction.clamp(0.0, 1.0) } else { 0.0 }
    }

    /// Returns the mutual information of a contingency table in nats, or `None` for the other variants.
    pub fn mutual_information(&self) -> Option<f64> {
        let AssociationStatistics::Table(rows) = self else { return None };
        let (total, by_row, by_class) = margins(rows);
        let mut sum = 0.0;
        for (counts, row_total) in rows.iter().zip(&by_row) {
            for (count, class_total) in counts.iter().zip(&by_class).filter(|(count, _)| **count > 0) {
                let count = *count as f64;
                sum += count / total * ln(count * total / (row_total * class_total));
            }
        }
        Some(if sum > 0.0 { sum } else { 0.0 })
    }
}

/// Returns the grand total, the totals by category and the totals by class.
fn margins(rows: &[Vec<u64>]) -> (f64, Vec<f64>, Vec<f64>) {
    let by_row: Vec<f64> = rows.iter().map(|counts| counts.iter().sum::<u64>() as f64).collect();
    let classes = rows.first().map_or(0, Vec::len);
    let by_class = (0..classes).map(|class| rows.iter().map(|counts| counts[class]).sum::<u64>() as f64).collect();
    (by_row.iter().sum(), by_row, by_class)
}

fn chi_squared(rows: &[Vec<u64>]) -> HypothesisTestResult {
    let (total, by_row, by_class) = margins(rows);
    let present_classes = by_class.iter().filter(|class| **class > 0.0).count();
    let mut statistic = 0.0;
    for (counts, row_total) in rows.iter().zip(&by_row) {
        for (observed, class) in counts.iter().zip(&by_class).filter(|(_, class)| **class > 0.0) {
            let expected = row_total * class / total;
            statistic += (*observed as f64 - expected) * (*observed as f64 - expected) / expected;
        }
    }
    let df = rows.len().saturating_sub(1) * present_classes.saturating_sub(1);
    HypothesisTestResult { statistic, p_value: if df == 0 { 1.0 } else { chi_squared_survival(statistic, df as f64) } }
}

/// Runs a one-way ANOVA F-test, which compares the variance between the groups with the variance within them.
fn anova_f_test(groups: &[WeightedMoments]) -> HypothesisTestResult {
    let nonempty_groups: Vec<&WeightedMoments> = groups.iter().filter(|group| group.weight > 0.0).collect();
    let rows: f64 = nonempty_groups.iter().map(|group| group.weight).sum();
    let mean = nonempty_groups.iter().map(|group| group.weight * group.mean).sum::<f64>() / rows;
    let between_squares: f64 = nonempty_groups.iter().map(|group| group.weight * (group.mean - mean) * (group.mean - mean)).sum();
    let within_squares: f64 = nonempty_groups.iter().map(|group| group.squared_deviations).sum();
    let (df1, df2) = (nonempty_groups.len() as f64 - 1.0, rows - nonempty_groups.len() as f64);
    if df1 < 1.0 || df2 < 1.0 || between_squares == 0.0 {
        return HypothesisTestResult { statistic: 0.0, p_value: 1.0 };
    }
    let statistic = between_squares / df1 / (within_squares / df2);
    HypothesisTestResult { statistic, p_value: f_survival(statistic, df1, df2) }
}

/// The means, sums of squares and cross product of two numeric columns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct JointMoments {
    /// The number of rows.
    pub rows: f64,
    /// Means of column and target.
    pub means: [f64; 2],
    /// Sums of squared deviations.
    #[serde(rename = "deviations")]
    pub squared_deviations: [f64; 2],
    /// Sum of the products of deviations.
    #[serde(rename = "product")]
    pub cross_product: f64,
}

impl AddAssign for JointMoments {
    /// Merges with the formula of Chan, Golub and LeVeque (1979), extended to cross products.
    fn add_assign(&mut self, other: Self) {
        if self.rows == 0.0 {
            *self = other;
        } else if other.rows > 0.0 {
            let rows = self.rows + other.rows;
            let (other_fraction, cross_weight) = (other.rows / rows, self.rows * (other.rows / rows));
            let delta = [other.means[0] - self.means[0], other.means[1] - self.means[1]];
            for (i, delta) in delta.iter().enumerate() {
                self.squared_deviations[i] += other.squared_deviations[i] + delta * delta * cross_weight;
                self.means[i] += delta * other_fraction;
            }
            self.cross_product += other.cross_product + delta[0] * delta[1] * cross_weight;
            self.rows = rows;
        }
    }
}

/// The statistics of one category: its row count per class, or the moments of its targets.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum CategoryStats {
    Classes(Vec<u64>),
    Targets(WeightedMoments),
}

impl AddAssign for CategoryStats {
    fn add_assign(&mut self, other: Self) {
        match (self, other) {
            (CategoryStats::Classes(a), CategoryStats::Classes(b)) => a.iter_mut().zip(b).for_each(|(a, b)| *a += b),
            (CategoryStats::Targets(a), CategoryStats::Targets(b)) => *a += b,
            _ => {}
        }
    }
}

#[derive(Serialize, Deserialize)]
enum AssociationPartial {
    ByClass(Vec<WeightedMoments>),
    Joint(JointMoments),
    #[serde(rename = "Values")]
    Categorical {
        #[serde(rename = "over")]
        is_over_limit: bool,
        #[serde(rename = "cells")]
        categories: SortedRuns<Option<Vec<u8>>, CategoryStats>,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    /// The maximum number of distinct values in a categorical column.
    limit: u64,
}

struct TargetAssociationPass {
    limit: usize,
    names: Vec<String>,
    /// The number of classes, or 0 for a numeric target.
    classes: usize,
}

impl MergeablePartial for AssociationPartial {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (AssociationPartial::ByClass(a), AssociationPartial::ByClass(b)) => a.iter_mut().zip(b).for_each(|(a, b)| *a += b),
            (AssociationPartial::Joint(a), AssociationPartial::Joint(b)) => *a += b,
            (
                AssociationPartial::Categorical { is_over_limit: exceeded, categories: left_categories },
                AssociationPartial::Categorical { is_over_limit: other_over, categories: other_categories },
            ) => {
                *exceeded |= other_over;
                merge_runs(left_categories, other_categories);
            }
            _ => {}
        }
    }
}

impl TargetAssociationPass {
    fn stats_of_one_row(&self, target: f64) -> CategoryStats {
        if self.classes == 0 {
            return CategoryStats::Targets(WeightedMoments { weight: 1.0, mean: target, squared_deviations: 0.0 });
        }
        let mut rows = vec![0; self.classes];
        if let Some(rows) = rows.get_mut(target as usize) {
            *rows = 1;
        }
        CategoryStats::Classes(rows)
    }

    fn summarize_categories(&self, codes: &[u32], values: &[Box<[u8]>], target: &[f64]) -> AssociationPartial {
        let mut stats_by_code: Vec<Option<CategoryStats>> = vec![None; values.len() + 1];
        for (code, y) in codes.iter().zip(target) {
            // The last slot is for missing values.
            let index = (*code as usize).min(values.len());
            match &mut stats_by_code[index] {
                Some(stats) => match (stats, self.classes) {
                    (CategoryStats::Classes(rows), _) => rows.iter_mut().skip(*y as usize).take(1).for_each(|rows| *rows += 1),
                    (CategoryStats::Targets(moments), _) => {
                        *moments += WeightedMoments { weight: 1.0, mean: *y, squared_deviations: 0.0 }
                    }
                },
                empty => *empty = Some(self.stats_of_one_row(*y)),
            }
        }
        let with_category = |(index, stats): (usize, Option<CategoryStats>)| {
            Some((values.get(index).map(|with_category| with_category.to_vec()), stats?))
        };
        let mut category_stats: Vec<(Option<Vec<u8>>, CategoryStats)> =
            stats_by_code.into_iter().enumerate().filter_map(with_category).collect();
        category_stats.sort_by(|a, b| a.0.cmp(&b.0));
        self.enforce_limit(AssociationPartial::Categorical { is_over_limit: false, categories: runs_from_sorted(category_stats) })
    }

    fn enforce_limit(&self, partial: AssociationPartial) -> AssociationPartial {
        match partial {
            AssociationPartial::Categorical { is_over_limit: exceeded, categories: category_stats }
                if exceeded || category_stats.len() > self.limit =>
            {
                AssociationPartial::Categorical { is_over_limit: true, categories: Vec::new() }
            }
            other => other,
        }
    }

    fn summarize_numbers(&self, values: &[f64], target: &[f64]) -> AssociationPartial {
        let rows = values.iter().zip(target).filter(|(x, _)| x.is_finite());
        if self.classes == 0 {
            let mut joint = JointMoments::default();
            rows.for_each(|(x, y)| joint += JointMoments { rows: 1.0, means: [*x, *y], ..JointMoments::default() });
            return AssociationPartial::Joint(joint);
        }
        let mut class_moments = vec![WeightedMoments::default(); self.classes];
        for (x, y) in rows {
            if let Some(moments) = class_moments.get_mut(*y as usize) {
                *moments += WeightedMoments { weight: 1.0, mean: *x, squared_deviations: 0.0 };
            }
        }
        AssociationPartial::ByClass(class_moments)
    }

    /// Converts the merged partial of a column to its result. Fails on overflow, or if there are too many categories.
    fn finalize_column(&self, name: &str, partial: AssociationPartial) -> Result<AssociationStatistics, LearnError> {
        let finite = |groups: &[WeightedMoments]| {
            groups.iter().all(|moments| moments.mean.is_finite() && moments.squared_deviations.is_finite())
        };
        let is_finite = match &partial {
            AssociationPartial::ByClass(groups) => finite(groups),
            AssociationPartial::Joint(joint) => {
                joint.cross_product.is_finite() && joint.means.iter().chain(&joint.squared_deviations).all(|x| x.is_finite())
            }
            AssociationPartial::Categorical { categories: category_stats, .. } => category_stats
                .iter()
                .all(|(_, stats)| if let CategoryStats::Targets(moments) = stats { finite(&[*moments]) } else { true }),
        };
        if !is_finite {
            let message =
                format!("the values of column `{name}` or of the target are too large for 64-bit floats: scale them down");
            return Err(LearnError::Data(message));
        }
        Ok(match partial {
            AssociationPartial::ByClass(groups) => AssociationStatistics::ByClass(groups),
            AssociationPartial::Joint(joint) => AssociationStatistics::Joint(joint),
            AssociationPartial::Categorical { is_over_limit: exceeded, categories: category_stats }
                if exceeded || category_stats.len() > self.limit =>
            {
                return Err(LearnError::Data(format!(
                    "column `{name}` has more than {} distinct values: group rare ones in SQL, or bin numbers with \
                     `quantile_bins`",
                    self.limit
                )));
            }
            AssociationPartial::Categorical { categories: category_stats, .. } if self.classes == 0 => {
                AssociationStatistics::Grouped(
                    category_stats
                        .into_iter()
                        .filter_map(|(_, stats)| if let CategoryStats::Targets(moments) = stats { Some(moments) } else { None })
                        .collect(),
                )
            }
            AssociationPartial::Categorical { categories: category_stats, .. } => AssociationStatistics::Table(
                category_stats
                    .into_iter()
                    .filter_map(|(_, stats)| if let CategoryStats::Classes(rows) = stats { Some(rows) } else { None })
                    .collect(),
            ),
        })
    }
}

impl SinglePass for TargetAssociationPass {
    type Partial = PerColumn<AssociationPartial>;
    type Output = TargetAssociationOutput;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<PerColumn<AssociationPartial>> {
        let rows = SplitChoice::Train.range(shard);
        let target = shard.target.as_ref().filter(|_| !rows.is_empty())?;
        let column_partial = |column: &EncodedColumn| match column {
            EncodedColumn::Bytes { codes, values } => {
                Some(self.summarize_categories(&codes[rows.clone()], values, &target[rows.clone()]))
            }
            column => numeric_values(column, rows.clone()).map(|values| self.summarize_numbers(&values, &target[rows.clone()])),
        };
        Some(shard.columns.iter().map(column_partial).collect())
    }

    fn finalize(&self, total: Option<PerColumn<AssociationPartial>>) -> Result<TargetAssociationOutput, LearnError> {
        let named_partials = self.names.iter().zip(total.into_iter().flatten());
        let named_association = |(name, partial): (&String, Option<AssociationPartial>)| {
            partial.map(|partial| Ok((name.clone(), self.finalize_column(name, partial)?)))
        };
        Ok(TargetAssociationOutput { columns: named_partials.filter_map(named_association).collect::<Result<_, LearnError>>()? })
    }
}

/// Validates the parameters and builds the `relations` pass over the training rows. `limit` is the maximum number of
/// distinct values in a categorical column.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let Params { limit } = parse_params(spec)?;
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(TargetAssociationPass {
        limit: limit as usize,
        names: column_names(spec),
        classes: spec.schema.classes.len(),
    }))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_close(actual: f64, expected: f64) {
        assert!((actual - expected).abs() <= 1e-9 * expected.abs(), "{actual} is not {expected}");
    }

    #[test]
    fn tests_agree_with_published_values() {
        // Pearson's test of [[40,56,31,30],[24,32,10,15],[29,42,0,12]], as R's chisq.test prints it: 21.9958, df 6, p 0.001213.
        let table = AssociationStatistics::Table(vec![vec![40, 24, 29], vec![56, 32, 42], vec![31, 10, 0], vec![30, 15, 12]]);
        let result = table.test();
        assert!((result.statistic - 21.9958).abs() < 5e-5 && (result.p_value - 0.001213).abs() < 5e-7, "{result:?}");
        // SciPy 1.17: stats.f_oneway([1, 2, 4], [3, 5, 7, 6], [2, 2])
        let group = |values: &[f64]| {
            values.iter().map(|x| WeightedMoments { weight: 1.0, mean: *x, squared_deviations: 0.0 }).sum::<WeightedMoments>()
        };
        let groups = vec![group(&[1.0, 2.0, 4.0]), group(&[]), group(&[3.0, 5.0, 7.0, 6.0]), group(&[2.0, 2.0])];
        let result = AssociationStatistics::ByClass(groups).test();
        assert_close(result.statistic, 4.652173913043479);
        assert_close(result.p_value, 0.06025724461166413);
        // SciPy 1.17: r, p = stats.pearsonr([1, 2, 3, 4, 7], [2, 1, 4, 3, 9]); F = r²/(1−r²)·3
        let mut joint = JointMoments::default();
        for (x, y) in [(1.0, 2.0), (2.0, 1.0), (3.0, 4.0), (4.0, 3.0), (7.0, 9.0)] {
            joint += JointMoments { rows: 1.0, means: [x, y], ..JointMoments::default() };
        }
        let result = AssociationStatistics::Joint(joint).test();
        assert_close(result.statistic, 16.647133757961754);
        assert_close(result.p_value, 0.026588858860769886);
        // scikit-learn 1.9: metrics.mutual_info_score(None, None, contingency=[[10, 3], [2, 9]])
        assert_close(
            AssociationStatistics::Table(vec![vec![10, 3], vec![2, 9]]).mutual_information().unwrap_or(0.0),
            0.18322275161447063,
        );
        assert_eq!(AssociationStatistics::Table(vec![vec![10, 3]]).test().p_value, 1.0);
    }
}
