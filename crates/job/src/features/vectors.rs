//! Expansion of vector features into one scalar feature per element, because learners require scalars.

use std::collections::BTreeMap;

use super::op::{FeatureOp, SqlColumn};
use super::statistics::{FeatureFitError, FeatureStatistic, StepStatistics};
use super::step::{FeatureSetChange, StepAction};
use super::types::FeatureType;

/// Maximum length of a vector.
const MAX_VECTOR_LENGTH: f64 = 65_536.0;

/// Plans two actions: computing the length of each vector, and expanding the vectors into columns.
pub(super) fn plan_expansion(column: &str) -> [StepAction; 2] {
    let length = format!("{column}_length");
    let expression = format!("CAST(array_length(\"{}\") AS BIGINT)", column.replace('"', "\"\""));
    let length_column = SqlColumn {
        column: length.clone(),
        expression,
        params: BTreeMap::new(),
        reads: vec![column.to_owned()],
        data_type: FeatureType::Int(64),
    };
    let name = column.to_owned();
    let elements = move |facts: &mut StepStatistics<'_>| {
        let size = uniform_length(&name, &length, facts)?;
        let element = |at: u32| FeatureOp::Element { column: name.clone(), at, size, output: format!("{name}[{}]", at + 1) };
        Ok(FeatureSetChange { ops: (0..size).map(element).collect(), excluded: vec![name.clone()] })
    };
    let columns = vec![format!("{column}_length")];
    [
        StepAction::Ready(vec![FeatureOp::Sql(length_column)]),
        StepAction::fit_schema("vectors", FeatureStatistic::Moments, columns, elements),
    ]
}

/// Returns the length of the vectors, which must be the same in all training rows.
fn uniform_length(column: &str, length: &str, facts: &StepStatistics<'_>) -> Result<u32, FeatureFitError> {
    let measured = facts.moments(length)?;
    if measured.min != measured.max {
        return Err(FeatureFitError::Data(format!(
            "the vectors in column `{column}` have {} to {} elements, but a feature must have the same length in every \
             row; truncate or pad them in `prepare`, for example `array_resize({column}, {1}, 0.0)`",
            measured.min, measured.max
        )));
    }
    if !(1.0..=MAX_VECTOR_LENGTH).contains(&measured.max) {
        return Err(FeatureFitError::Data(format!(
            "the vectors in column `{column}` have {} elements; the length must be from 1 to {MAX_VECTOR_LENGTH}",
            measured.max
        )));
    }
    Ok(measured.max as u32)
}
