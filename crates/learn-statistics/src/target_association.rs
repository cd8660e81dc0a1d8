//! Feature-target association: this pass, registered as `relations`, collects the statistics for univariate tests
//! (chi-squared, ANOVA, mutual information).
//!
//! * Numeric column, class target: the count, mean and squared deviations in each class.
//! * Numeric column, numeric target: the sums of squares and cross products.
//! * Categorical column, class target: the contingency table.
//! * Categorical column, numeric target: the target moments of each category.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard};
use sheaf_numeric::association::AssociationStatistics;
use sheaf_numeric::moments::{JointMoments, WeightedMoments};
use sheaf_numeric::partial::MergeablePartial;

use super::{
    PerColumn, SinglePass, SinglePassAlgorithm, SortedRuns, SplitChoice, column_names, merge_runs, numeric_values, parse_params,
    runs_from_sorted,
};

/// The result of `relations`, with every column in schema order. Empty if there are no training rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TargetAssociationOutput {
    /// The name of each column, and its association with the target.
    pub columns: Vec<(String, AssociationStatistics)>,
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
