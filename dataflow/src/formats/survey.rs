//! What columns the files of a table have together, and how many rows: one pass over all of them.

use std::collections::{HashMap, HashSet};

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use futures::TryStreamExt;

use super::{FOUND, FileBytes, MAX_COLUMNS, RowFormat, json, options, raw};
use crate::error::DataError;
use crate::pin::PinnedFile;
use crate::stores::Stores;
use crate::text::{self, Guess, Wanted};
use crate::types::{self, ColumnSpec};
use crate::vectors;

/// Name of the type of a column of lists of numbers.
const VECTORS: &str = "list(float64)";

/// What a pass over all files found.
pub(crate) struct Survey {
    /// The files, each with how it is packed.
    pub(crate) files: Vec<PinnedFile>,
    pub(crate) columns: Vec<ColumnSpec>,
    /// Rows of each file.
    pub(crate) rows: Vec<u64>,
    /// What deserves attention.
    pub(crate) warnings: Vec<String>,
}

/// A column as far as it was seen.
struct Column {
    name: String,
    values: Values,
    /// Files that have it; the last one of them.
    files: usize,
    last: usize,
    /// Whether any of its values is not null.
    has_values: bool,
}

enum Values {
    /// The files say the type.
    Typed(String),
    /// The values do; whether all of them are called texts, and whether all are lists of numbers.
    Found { guess: Guess, quoted: bool, lists: Option<bool> },
}

/// Reads all files once.
pub(crate) async fn survey(
    format: &'static dyn RowFormat,
    stores: &Stores,
    mut files: Vec<PinnedFile>,
    wanted: &Wanted,
) -> Result<Survey, DataError> {
    let (mut columns, mut rows, mut nested): (Vec<Column>, Vec<u64>, Vec<String>) = (Vec::new(), Vec::new(), Vec::new());
    // The position of each column, and the names of the JSON fields that hold an object in some record.
    let (mut places, mut objects) = (HashMap::<String, usize>::new(), HashSet::<String>::new());
    for (at, file) in files.iter_mut().enumerate() {
        if format.is_text() {
            text::pack(stores, file).await?;
        }
        let bytes = FileBytes::of_pinned(file.open(stores)?);
        let mut batches = raw(format, file.location.clone(), bytes, None);
        let (mut count, mut within) = (0, None);
        while let Some(batch) = batches.try_next().await? {
            count += batch.num_rows() as u64;
            let marked = batch.schema_ref().metadata().iter().filter(|(_, mark)| *mark == json::OBJECT);
            objects.extend(marked.map(|(name, _)| name.clone()));
            for (field, array) in batch.schema_ref().fields().iter().zip(batch.columns()) {
                let how = field.metadata().get(FOUND).map(|how| how == "quoted");
                let place = *places.entry(field.name().clone()).or_insert_with(|| {
                    let values = match how {
                        Some(_) => Values::Found { guess: Guess::default(), quoted: true, lists: None },
                        None => Values::Typed(types::name_of(field)),
                    };
                    columns.push(Column { name: field.name().clone(), values, files: 0, last: usize::MAX, has_values: false });
                    columns.len() - 1
                });
                let column = &mut columns[place];
                column.has_values |= array.null_count() < array.len();
                if column.last != at {
                    (column.last, column.files) = (at, column.files + 1);
                }
                match &mut column.values {
                    Values::Found { guess, quoted, lists } => {
                        let mut texts = array.as_string::<i32>().iter().flatten().peekable();
                        if texts.peek().is_some() && *lists != Some(false) {
                            *lists = Some(how == Some(false) && texts.all(vectors::is_written));
                        }
                        within = within.or_else(|| (count == 1 && is_list_of_records(array)).then(|| field.name().clone()));
                        guess.see_all(array.as_string(), &options());
                        *quoted &= how != Some(false) || array.null_count() == array.len();
                    }
                    Values::Typed(kind) => *kind = joined(kind, &types::name_of(field), &column.name, file)?,
                }
            }
        }
        if format.is_text() && columns.len() > MAX_COLUMNS {
            let message = format!("with this file the table has {} columns, at most {MAX_COLUMNS} are allowed", columns.len());
            return Err(DataError::input(&file.location, format!("{message}; leave out the fields that are not needed")));
        }
        rows.push(count);
        if let (1, Some(field)) = (count, within) {
            nested.push(format!("the file holds one record, and its field `{field}` a list of records; if that is the table, write it alone: jq '.{field}' {}", file.path));
        }
    }
    // `"user": null` stands for a missing object where other records have `"user": {"age": 3}`. It makes `user_age` null and
    // is not a column of its own, unless the job names it or the model that is being scored had it.
    columns.retain(|column| column.has_values || !objects.contains(&column.name) || wanted.mentions(&column.name));
    // Types that a job declares are for values whose type the files leave open.
    if let Some(column) = columns.iter().find(|c| matches!(c.values, Values::Typed(_)) && wanted.declared(&c.name)) {
        let message =
            format!("column `{}` has the type of its files: leave it out of `schema`, and CAST it in `prepare`", column.name);
        return Err(DataError::input(files.first().map_or("", |file| &file.location), message));
    }
    let (mut warnings, count) = (nested, files.len());
    let has_gaps = |column: &&Column| column.files < count && matches!(column.values, Values::Typed(_)) && !format.omits_zeros();
    for column in columns.iter().filter(has_gaps) {
        let lacking = count - column.files;
        warnings.push(format!("column `{}` is not in {lacking} of {count} files: it is null there", column.name));
    }
    let columns = columns.into_iter().map(|column| column.spec(wanted, &mut warnings)).collect();
    Ok(Survey { files, columns, rows, warnings })
}

/// Whether the only value of a column is such a list, as JSON writes it.
fn is_list_of_records(values: &ArrayRef) -> bool {
    let text = values.as_string_opt::<i32>().filter(|texts| texts.len() == 1 && texts.is_valid(0)).map(|texts| texts.value(0));
    text.and_then(|text| text.strip_prefix('[')).is_some_and(|rest| rest.trim_start().starts_with('{'))
}

fn joined(known: &str, kind: &str, column: &str, file: &PinnedFile) -> Result<String, DataError> {
    crate::table::common(known, kind).ok_or_else(|| {
        let message =
            format!("column `{column}` is {kind}, but {known} in another file; make a table of each, and CAST it in `prepare`");
        DataError::input(&file.location, message)
    })
}

impl Column {
    fn spec(self, wanted: &Wanted, warnings: &mut Vec<String>) -> ColumnSpec {
        let kind = match &self.values {
            Values::Typed(kind) => kind.clone(),
            Values::Found { lists: Some(true), .. } if !wanted.declared(&self.name) => VECTORS.to_owned(),
            Values::Found { guess, quoted, .. } => {
                let declared = wanted.declared(&self.name);
                let found = wanted.data_type(&self.name, guess, &options());
                let is_time = matches!(found, DataType::Date32 | DataType::Timestamp(_, _));
                // `"12345"` is what the writer calls a text, while a date has no other way to be written.
                let kind = if *quoted && !is_time && !declared { DataType::Utf8 } else { found };
                if kind == DataType::Utf8 && !declared && !*quoted {
                    warnings.extend(guess.odd().map(|(percent, shown)| {
                        let remedy = format!("NULLIF(\"{}\", '{shown}') in the query makes it null", self.name);
                        format!(
                            "column `{}` is text, though {percent} % of its values are numbers: `{shown}` is none; {remedy}",
                            self.name
                        )
                    }));
                }
                types::name(&kind)
            }
        };
        ColumnSpec { name: self.name, kind }
    }
}
