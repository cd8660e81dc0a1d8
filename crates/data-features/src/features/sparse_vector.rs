//! Sparse vectors that are written as strings of `index:value` pairs, as on a line of a LIBSVM file.

use arrow::array::{ArrayRef, AsArray};

use crate::features::FitError;
use crate::features::batch::ColumnValues;

/// Parses a string column into sparse rows of `size` features. A null or empty string is the zero vector, and the value
/// `nan` is a missing value.
pub(crate) fn parse(column: &str, array: &ArrayRef, size: u32) -> Result<ColumnValues, FitError> {
    let invalid = |problem: String| FitError::Data(format!("column `{column}`: {problem}"));
    let strings = array.as_string_opt::<i32>().ok_or_else(|| invalid("a sparse vector must be a string".into()))?;
    let (mut offsets, mut entries, mut row) = (vec![0], Vec::new(), Vec::new());
    for string in strings {
        row.clear();
        for pair in string.unwrap_or_default().split_ascii_whitespace() {
            row.push(parse_pair(pair, size).map_err(invalid)?);
        }
        row.sort_unstable_by_key(|(index, _)| *index);
        if let Some(pair) = row.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(invalid(format!("index {} appears twice in one row; give each index once", pair[0].0)));
        }
        entries.extend(row.iter().copied().filter(|(_, value)| *value != 0.0));
        offsets.push(entries.len() as u32);
    }
    Ok(ColumnValues::Sparse(offsets, entries))
}

fn parse_pair(pair: &str, size: u32) -> Result<(u32, f32), String> {
    let parsed = pair.split_once(':').and_then(|(index, value)| index.parse::<u32>().ok().zip(value.parse::<f32>().ok()));
    match parsed {
        None => Err(format!("`{pair}` is not an `index:value` pair; write a sparse vector as `0:1.5 7:2`")),
        Some((index, _)) if index >= size => {
            Err(format!("index {index} is out of range for a vector of size {size}; indices start at 0, so raise `size`"))
        }
        Some((_, value)) if value.is_infinite() => Err(format!("the value in `{pair}` is not a finite 32-bit float")),
        Some(entry) => Ok(entry),
    }
}
