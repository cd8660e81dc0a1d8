//! Covariance matrix: the `covariance` program computes the means and covariances of numeric columns over the training
//! rows.
//!
//! The first step computes the means. The second sums the products of the deviations from them, reusing the Hessian
//! kernel.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::kernels::{self, AffineTransform, DesignMatrix, DesignStatistics, GlmLoss, LinearPredictor, RowTargets};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::SimdLevel;

use super::{SplitChoice, column_names};

/// The maximum number of columns. It bounds the matrix that every worker sends.
pub const MAX_COVARIANCE_COLUMNS: usize = 1_024;

/// The result of `covariance`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CovarianceOutput {
    /// Names of the columns, in schema order.
    pub columns: Vec<String>,
    /// The number of training rows.
    pub rows: u64,
    /// The number of missing or infinite values in each column. If there are any, nothing else is computed.
    #[serde(rename = "odd")]
    pub invalid_values: Vec<u64>,
    /// The column means. Empty if any value is missing or infinite.
    pub means: Vec<f64>,
    /// The sums of products of deviations, as an upper triangle in row-major order. Empty if any sum overflows.
    pub products: Vec<f64>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct State {
    #[serde(rename = "survey")]
    statistics: Option<DesignStatistics>,
    products: Vec<f64>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Partial {
    /// The column statistics, from the first step.
    Statistics(DesignStatistics),
    /// The products of deviations, from the second step.
    Products(Vec<f64>),
    /// An error message.
    Failed(String),
}

impl MergeablePartial for Partial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (Partial::Failed(_), _) => {}
            (Partial::Statistics(a), Partial::Statistics(b)) => a.merge(b),
            (Partial::Products(a), Partial::Products(b)) => a.iter_mut().zip(b).for_each(|(a, b)| *a += b),
            (_, Partial::Failed(message)) => *self = Partial::Failed(message),
            _ => *self = Partial::Failed("cannot merge partial results from different steps".into()),
        }
    }
}

struct Covariance {
    schema: EncodedSchema,
    names: Vec<String>,
    simd: SimdLevel,
}

impl Covariance {
    /// Returns the column statistics in the first step, when `means` is `None`, and the products of deviations in the
    /// second.
    fn compute_partial(&self, means: Option<&Vec<f64>>, shard: &EncodedShard) -> Result<Partial, LearnError> {
        let rows = SplitChoice::Train.range(shard);
        let matrix = DesignMatrix::new(&self.schema, shard, rows.clone())?;
        // The kernels require a target, but its value affects neither the column statistics nor the Hessian.
        let zeros = vec![0.0; rows.len()];
        let rows = RowTargets { target: &zeros, weight: None, offset: None, class_weight: None };
        let Some(means) = means else {
            return Ok(Partial::Statistics(kernels::compute_statistics(
                self.simd, 1, /* sparse_by_class */ false, &matrix, rows,
            )));
        };
        let (zero_per_feature, ones) = (vec![0.0; matrix.width], vec![1.0; matrix.width]);
        if means.len() != matrix.width {
            return Err(LearnError::Data("the step input does not match the schema of the shard".into()));
        }
        let linear = LinearPredictor { intercept: 0.0, shift: &zero_per_feature, weight: &zero_per_feature };
        let affine = AffineTransform { shift: means, scale: &ones };
        // The Hessian of the squared loss is the Gram matrix, which holds the products of the centered columns.
        let sums = kernels::second_order(self.simd, GlmLoss::Squared, &matrix, linear, affine, rows);
        Ok(Partial::Products(sums.hessian))
    }
}

impl DistributedAlgorithm for Covariance {
    type State = State;
    type StepInput = Option<Vec<f64>>;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = Partial;
    type Output = CovarianceOutput;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State::default())
    }

    fn step_input(&self, state: &State) -> Option<Vec<f64>> {
        state.statistics.as_ref().map(|statistics| statistics.classes[0].mean[..self.names.len()].to_vec())
    }

    fn partial(&self, means: &Option<Vec<f64>>, _: &[()], shard: &EncodedShard, (): &()) -> Option<Partial> {
        let has_rows = !SplitChoice::Train.range(shard).is_empty();
        has_rows.then(|| self.compute_partial(means.as_ref(), shard).unwrap_or_else(|e| Partial::Failed(e.to_string())))
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<AlgorithmProgress, LearnError> {
        match total {
            None => Ok(AlgorithmProgress::Done),
            Some(Partial::Failed(message)) => Err(LearnError::Data(message)),
            Some(Partial::Statistics(statistics)) => {
                let has_invalid = statistics.invalid_values.iter().any(|count| *count > 0);
                state.statistics = Some(statistics);
                Ok(if has_invalid { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
            }
            Some(Partial::Products(products)) => {
                state.products = products;
                Ok(AlgorithmProgress::Done)
            }
        }
    }

    fn finish(&self, state: State) -> Result<CovarianceOutput, LearnError> {
        let (width, columns) = (self.names.len(), self.names.clone());
        let Some(statistics) = state.statistics else {
            return Ok(CovarianceOutput {
                columns,
                rows: 0,
                invalid_values: vec![0; width],
                means: vec![0.0; width],
                products: Vec::new(),
            });
        };
        // Non-finite results are dropped, because they are useless and JSON cannot represent them.
        let has_invalid = statistics.invalid_values.iter().any(|count| *count > 0);
        let means =
            statistics.classes.first().filter(|_| !has_invalid).map(|moments| moments.mean[..width].to_vec()).unwrap_or_default();
        // Skip the first row of the Hessian, which belongs to the intercept.
        let products = state.products.get(width + 1..).filter(|products| products.iter().all(|x| x.is_finite()));
        let products = products.unwrap_or_default().to_vec();
        Ok(CovarianceOutput { columns, rows: statistics.rows, invalid_values: statistics.invalid_values, means, products })
    }
}

/// Builds the `covariance` program, which has no parameters.
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let names = column_names(spec);
    if names.len() > MAX_COVARIANCE_COLUMNS {
        return Err(LearnError::Data(format!(
            "cannot compute the covariances of {} columns: the maximum is {MAX_COVARIANCE_COLUMNS}",
            names.len()
        )));
    }
    Ok(Box::new(ErasedAlgorithm(Covariance { schema: spec.schema.clone(), names, simd })))
}
