//! Expansion of vector features into one scalar feature per element, because learners require scalars.

use std::collections::BTreeMap;

use sheaf_table_spec::feature_type::FeatureType;
use sheaf_table_spec::quote_identifier;

use super::op::{FeatureOp, SqlColumn};
use super::planner::FeaturePlanner;
use super::schema::FeatureColumn;
use super::statistics::{FeatureFitError, FeatureStatistic, StepStatistics};
use super::step::{FeatureSetChange, StepAction};

/// Maximum length of a vector.
const MAX_VECTOR_LENGTH: f64 = 65_536.0;

/// Plans two actions: computing the length of each vector, and expanding the vectors into columns.
pub(super) fn plan_expansion(column: &str) -> [StepAction; 2] {
    let length_name = format!("{column}_length");
    let expression = format!("CAST(array_length({}) AS BIGINT)", quote_identifier(column));
    let length_column = SqlColumn {
        column: length_name.clone(),
        expression,
        params: BTreeMap::new(),
        reads: vec![column.to_owned()],
        data_type: FeatureType::Int(64),
    };
    let name = column.to_owned();
    let expand_elements = move |statistics: &mut StepStatistics<'_>| {
        let size = uniform_length(&name, &length_name, statistics)?;
        let element =
            |index: u32| FeatureOp::Element { column: name.clone(), index, size, output: format!("{name}[{}]", index + 1) };
        Ok(FeatureSetChange { ops: (0..size).map(element).collect(), excluded: vec![name.clone()] })
    };
    let columns = vec![format!("{column}_length")];
    [
        StepAction::Ready(vec![FeatureOp::Sql(length_column)]),
        StepAction::fit_schema("vectors", FeatureStatistic::Moments, columns, expand_elements),
    ]
}

/// Returns the length of the vectors, which must be the same in all training rows.
fn uniform_length(column: &str, length_column: &str, statistics: &StepStatistics<'_>) -> Result<u32, FeatureFitError> {
    let length_moments = statistics.moments(length_column)?;
    if length_moments.min != length_moments.max {
        return Err(FeatureFitError::Data(format!(
            "the vectors in column `{column}` have {} to {} elements, but a feature must have the same length in every \
             row; truncate or pad them in `prepare`, for example `array_resize({column}, {1}, 0.0)`",
            length_moments.min, length_moments.max
        )));
    }
    if !(1.0..=MAX_VECTOR_LENGTH).contains(&length_moments.max) {
        return Err(FeatureFitError::Data(format!(
            "the vectors in column `{column}` have {} elements; the length must be from 1 to {MAX_VECTOR_LENGTH}",
            length_moments.max
        )));
    }
    Ok(length_moments.max as u32)
}

/// Replaces the vector feature `column` with the features `<prefix>_1` to `<prefix>_<size>`.
pub(super) fn split_vector(planner: &mut FeaturePlanner<'_>, column: &str, prefix: &str, size: u32) -> Vec<FeatureOp> {
    planner.consume(column);
    let (mut ops, error_count) = (Vec::new(), planner.errors.len());
    for index in 0..size {
        let output = format!("{prefix}_{}", index + 1);
        planner.add(FeatureColumn::plain(&output, FeatureType::Float64));
        ops.push(FeatureOp::Element { column: column.to_owned(), index, size, output });
    }
    // Report only the first name that is taken.
    planner.errors.truncate(error_count + 1);
    ops
}
