//! Vectors that are left as features: each of their numbers becomes one, since learners take numbers.

use std::collections::BTreeMap;

use super::facts::{Facts, NotFitted, Statistic};
use super::op::{Op, SqlColumn};
use super::step::{Change, Planned};
use super::types::Type;

/// Most numbers of a vector.
const MOST_NUMBERS: f64 = 65_536.0;

/// Measures how long the vectors of a column are, and takes them apart.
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

fn size(column: &str, length: &str, facts: &Facts<'_>) -> Result<u32, NotFitted> {
    let measured = facts.moments(length)?;
    if measured.min != measured.max {
        return Err(NotFitted::Data(format!(
            "the vectors of column `{column}` have {} to {} numbers, and a feature needs as many in every row; cut or fill them in `prepare`, \
             for example `array_resize({column}, {0}, 0.0)`",
            measured.min, measured.max
        )));
    }
    if !(1.0..=MOST_NUMBERS).contains(&measured.max) {
        return Err(NotFitted::Data(format!(
            "the vectors of column `{column}` have {} numbers; from 1 to {MOST_NUMBERS} are possible",
            measured.max
        )));
    }
    Ok(measured.max as u32)
}
