//! Expansion of vector features into one scalar feature per element, because learners require scalars.

use std::collections::BTreeMap;

use super::facts::{Facts, NotFitted, Statistic};
use super::op::{Op, SqlColumn};
use super::step::{Change, Planned};
use super::types::Type;

/// Maximum length of a vector.
const MOST_NUMBERS: f64 = 65_536.0;

/// Plans two actions: computing the length of each vector, and expanding the vectors into columns.
pub(super) fn taken_apart(column: &str) -> [Planned; 2] {
    let length = format!("{column}_length");
    let expression = format!("CAST(array_length(\"{}\") AS BIGINT)", column.replace('"', "\"\""));
    let measured = SqlColumn {
        column: length.clone(),
        expression,
        params: BTreeMap::new(),
        reads: vec![column.to_owned()],
        data_type: Type::Int(64),
    };
    let name = column.to_owned();
    let elements = move |facts: &mut Facts<'_>| {
        let size = size(&name, &length, facts)?;
        let element = |at: u32| Op::Element { column: name.clone(), at, size, output: format!("{name}[{}]", at + 1) };
        Ok(Change { ops: (0..size).map(element).collect(), left_out: vec![name.clone()] })
    };
    let columns = vec![format!("{column}_length")];
    [Planned::Ready(vec![Op::Sql(measured)]), Planned::change("vectors", Statistic::Moments, columns, elements)]
}

/// Returns the length of the vectors, which must be the same in all training rows.
fn size(column: &str, length: &str, facts: &Facts<'_>) -> Result<u32, NotFitted> {
    let measured = facts.moments(length)?;
    if measured.min != measured.max {
        return Err(NotFitted::Data(format!(
            "the vectors in column `{column}` have {} to {} elements, but a feature must have the same length in every row; truncate or pad them in `prepare`, for example `array_resize({column}, {0}, 0.0)`",
            measured.min, measured.max
        )));
    }
    if !(1.0..=MOST_NUMBERS).contains(&measured.max) {
        return Err(NotFitted::Data(format!(
            "the vectors in column `{column}` have {} elements; the length must be from 1 to {MOST_NUMBERS}",
            measured.max
        )));
    }
    Ok(measured.max as u32)
}
