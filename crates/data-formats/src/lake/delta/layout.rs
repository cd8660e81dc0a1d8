//! The layout of a Delta table's data files, and the conversion of result rows to it.
//!
//! Workers convert rows before they write them: columns get the table's order, types, physical names and field ids, omitted
//! columns get their defaults, and NOT NULL is enforced. Planning converts an empty batch, so it finds every error that does not
//! depend on the values.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, ListArray, MapArray, NullArray, RecordBatch, StructArray, new_empty_array, new_null_array,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use delta_kernel::actions::Metadata;
use delta_kernel::engine::arrow_conversion::TryIntoArrow;
use delta_kernel::schema::{ArrayType, DataType as DeltaType, MapType, StructField, StructType};
use delta_kernel::table_features::{ColumnMappingMode, TableFeature};
use delta_kernel::{KernelResult, Snapshot};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sheaf_errors::JobError;

use super::cast::{arrow_error, cast_primitive, delta_type, type_mismatch};
use super::constraints::{ConstraintEvaluator, TableConstraints, is_generated};
use super::properties::MAX_COLUMN_ID;
use super::statement_rows::StatementLayout;
use crate::columns::batches::cast_strict;
use crate::columns::nested;
use crate::lake::write_scope::{PartitionText, select_partition_columns};
use crate::types;

/// The hint for a column that the table requires and the rows lack. `keep` and `prepare` are keys of the job file.
const ADD_COLUMN_HINT: &str = "list the column in `keep`, or compute it in `prepare`";

/// The schema, column mapping and partitioning that the data files of a Delta table must follow. The coordinator sends
/// it to the workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DeltaLayout {
    /// The table's logical schema.
    pub(super) schema: StructType,
    mapping: ColumnMappingMode,
    /// Logical names of the partition columns.
    pub(super) partition_columns: Vec<String>,
    /// Whether the table has the feature `allowColumnDefaults`.
    has_defaults: bool,
    /// Physical names of the columns that get statistics. Only [`super::write::plan_layout`] sets them.
    pub(super) indexed_columns: BTreeSet<String>,
    /// Set if the table gets this layout only with the commit of the files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) schema_change: Option<Box<SchemaChange>>,
    /// The rules that new rows must satisfy.
    #[serde(default, skip_serializing_if = "TableConstraints::is_empty")]
    pub constraints: TableConstraints,
    /// Set if the rows are those of a statement, and may have hidden columns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) statement: Option<StatementLayout>,
}

/// A planned change of a table's schema.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct SchemaChange {
    /// The metadata that the table must still have.
    pub(super) previous: Metadata,
    /// The highest column ID afterward, if the table maps its columns.
    pub(super) max_column_id: Option<i64>,
}

impl DeltaLayout {
    /// Returns the layout of an existing table.
    pub(super) fn from_snapshot(snapshot: &Snapshot) -> Self {
        let configuration = snapshot.table_configuration();
        Self {
            schema: StructType::clone(&snapshot.schema()),
            mapping: configuration.column_mapping_mode(),
            partition_columns: configuration.metadata().partition_columns().to_vec(),
            has_defaults: configuration.is_feature_enabled(&TableFeature::AllowColumnDefaults),
            indexed_columns: BTreeSet::new(),
            schema_change: None,
            constraints: TableConstraints::new(snapshot, &snapshot.schema()),
            statement: None,
        }
    }

    /// Returns the layout of a new table for these rows. Columns are nullable by default, because later rows may omit them.
    pub(super) fn for_new_table(rows: &Schema, partition_by: &[String], not_null: &[String]) -> Result<Self, JobError> {
        let (mut columns, mut names) = (Vec::new(), HashMap::new());
        for field in rows.fields() {
            let name = field.name();
            if let Some(other) = names.insert(name.to_lowercase(), name) {
                let message = format!("the columns `{other}` and `{name}` differ only in case, which Delta does not allow");
                return Err(JobError::at("", message).hint("rename one of them in `prepare`"));
            }
            let Some(data_type) = delta_type(field.data_type(), |_| false) else {
                let message = format!("column `{name}` is {}, for which Delta has no type", types::name(field.data_type()));
                return Err(JobError::at("", message).hint("CAST it in `prepare`, or leave it out"));
            };
            columns.push(StructField::new(name, data_type, !not_null.contains(name)));
        }
        let schema = StructType::try_new(columns).map_err(|error| JobError::at("", super::error_text(&error)))?;
        Ok(Self { partition_columns: partition_by.to_vec(), ..Self::from_schema(schema) })
    }

    /// Returns the layout of a table that has only a schema.
    pub(crate) fn from_schema(schema: StructType) -> Self {
        Self {
            schema,
            mapping: ColumnMappingMode::None,
            partition_columns: Vec::new(),
            has_defaults: false,
            indexed_columns: BTreeSet::new(),
            schema_change: None,
            constraints: TableConstraints::default(),
            statement: None,
        }
    }

    /// Gives the JSON of a table's metadata this schema and partitioning.
    pub(super) fn store_definition(&self, metadata: &mut Value) -> KernelResult<()> {
        metadata["schemaString"] = json!(serde_json::to_string(&self.schema)?);
        metadata["partitionColumns"] = json!(self.partition_columns);
        if let Some(id) = self.schema_change.as_ref().and_then(|change| change.max_column_id) {
            metadata["configuration"][MAX_COLUMN_ID] = json!(id.to_string());
        }
        Ok(())
    }

    /// Returns the columns that are NOT NULL.
    pub fn list_required_columns(&self) -> Vec<String> {
        self.schema.fields().filter(|column| !column.is_nullable()).map(|column| column.name().clone()).collect()
    }

    /// Returns whether a table with this layout needs no table feature.
    pub(super) fn is_plain(&self) -> bool {
        self.mapping == ColumnMappingMode::None && !self.has_defaults
    }

    /// Returns the logical names of the partition columns.
    pub fn partition_columns(&self) -> &[String] {
        &self.partition_columns
    }

    /// Returns the physical names of the partition columns.
    pub fn physical_partition_columns(&self) -> Vec<String> {
        let columns = self.partition_columns.iter().filter_map(|name| self.schema.field(name));
        columns.map(|column| column.physical_name(self.mapping).to_owned()).collect()
    }

    /// Returns the logical schema in Arrow's types.
    pub fn arrow_schema(&self) -> Result<SchemaRef, JobError> {
        let schema: Result<Schema, _> = (&self.schema).try_into_arrow();
        schema.map(Arc::new).map_err(|error| JobError::at("", format!("the Delta table's schema is not supported: {error}")))
    }

    /// Returns the logical names and the types of the partition columns.
    pub fn partition_schema(&self) -> Result<SchemaRef, JobError> {
        select_partition_columns(self.arrow_schema()?.as_ref(), &self.partition_columns)
    }

    /// Returns the partition values of a file in the order of [`Self::partition_schema`].
    pub(super) fn order_partition_values(&self, values: &PartitionValues) -> PartitionText {
        self.physical_partition_columns().iter().map(|name| values.get(name).cloned().flatten()).collect()
    }

    /// Returns whether a column gets a default value if an insert omits it.
    pub fn has_default(&self, name: &str) -> bool {
        self.has_defaults && self.schema.field(name).is_some_and(|column| column.metadata.contains_key("CURRENT_DEFAULT"))
    }

    /// Returns the logical and physical names of the columns that are not partition columns.
    pub(super) fn data_columns(&self) -> impl Iterator<Item = (&str, &str)> {
        let columns = self.schema.fields().filter(|column| !self.partition_columns.contains(column.name()));
        columns.map(|column| (column.name().as_str(), column.physical_name(self.mapping)))
    }

    /// Checks a subset of the columns, for use when the others are not known yet.
    pub fn check_columns(&self, known_columns: &Schema) -> Result<(), JobError> {
        for field in known_columns.fields() {
            let column = find_column(&self.schema, field.name(), "")?;
            self.convert_values(&new_empty_array(field.data_type()), column.data_type(), field.name())?;
        }
        Ok(())
    }

    /// Returns the schema of the data files for rows of the given schema, or an error if the table cannot store such
    /// rows.
    pub fn file_schema(&self, rows: SchemaRef) -> Result<SchemaRef, JobError> {
        Ok(self.convert(&RecordBatch::new_empty(rows))?.schema())
    }

    /// Converts result rows to the rows of a data file. Partition columns stay in the file, which the protocol allows.
    pub fn convert(&self, rows: &RecordBatch) -> Result<RecordBatch, JobError> {
        self.check_partition_columns(rows)?;
        let (fields, columns) = self.convert_fields(
            &self.schema,
            rows.schema_ref().fields(),
            rows.columns(),
            rows.num_rows(),
            /* null_rows */ 0,
            "",
        )?;
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)
            .map_err(|error| JobError::at("", format!("the rows cannot be written to the Delta table: {error}")))
    }

    /// Like [`Self::convert`], but also applies the constraints and keeps a statement's hidden columns. Returns the rows with
    /// the values by which they are divided into files.
    pub(crate) async fn encode(
        &self,
        rows: RecordBatch,
        evaluator: &dyn ConstraintEvaluator,
    ) -> Result<(RecordBatch, Vec<ArrayRef>), JobError> {
        let invalid = |error: ArrowError| JobError::at("", format!("the rows cannot be written to the Delta table: {error}"));
        let (mut rows, hidden) = match &self.statement {
            Some(statement) => statement.split(&rows).map(|(rows, hidden)| (rows, Some(hidden))).map_err(invalid)?,
            None => (rows, None),
        };
        if !self.constraints.is_empty() {
            let is_new = hidden.as_ref().map_or_else(|| vec![true; rows.num_rows()].into(), |hidden| hidden.is_new.clone());
            if is_new.true_count() > 0 {
                rows = evaluator.apply(&self.constraints, self.complete(&rows)?, &is_new).await?;
            }
        }

        let rows = self.convert(&rows)?;
        let mut keys: Vec<ArrayRef> =
            self.physical_partition_columns().iter().filter_map(|name| rows.column_by_name(name)).cloned().collect();
        let Some(hidden) = hidden else { return Ok((rows, keys)) };
        keys.extend(hidden.is_change.clone());
        Ok((hidden.append_to(&rows).map_err(invalid)?, keys))
    }

    /// Returns the rows with all columns of the table, under their logical names. The generated ones may still be null.
    fn complete(&self, rows: &RecordBatch) -> Result<RecordBatch, JobError> {
        let mut columns = Vec::new();
        let logical = Self { mapping: ColumnMappingMode::None, ..self.clone() };
        for column in self.schema.fields() {
            let values = match rows.column_by_name(column.name()) {
                Some(values) => Arc::clone(values),
                None => self.default_value(column, rows.num_rows())?.unwrap_or_else(|| Arc::new(NullArray::new(rows.num_rows()))),
            };
            columns.push((column.name(), logical.convert_values(&values, column.data_type(), column.name())?, true));
        }
        RecordBatch::try_from_iter_with_nullable(columns).map_err(|error| JobError::at("", error.to_string()))
    }

    /// Returns whether the keys of [`Self::encode`], as text, are those of change files.
    pub(super) fn is_change_partition(&self, keys: &[String]) -> bool {
        keys.get(self.partition_columns.len()).is_some_and(|is_change| is_change == "true")
    }

    /// Returns the indexes of the encoded columns that the files with these keys store, unless they store all.
    pub(crate) fn select_stored(&self, columns: &Schema, keys: &[String]) -> Option<Vec<usize>> {
        let statement = self.statement.as_ref().filter(|_| keys.len() > self.partition_columns.len())?;
        Some(statement.select_stored(columns, self.is_change_partition(keys)))
    }

    /// Rejects partition columns that have an unsupported type, are missing without a default, or would violate NOT
    /// NULL.
    fn check_partition_columns(&self, rows: &RecordBatch) -> Result<(), JobError> {
        for column in self.partition_columns.iter().filter_map(|name| self.schema.field(name)) {
            let (name, data_type) = (column.name(), column.data_type());
            let partition_error =
                |reason: &str| JobError::at("", format!("this Delta table is partitioned by `{name}`, {reason}"));
            if !matches!(data_type, DeltaType::Primitive(_)) {
                let reason = format!("which is {data_type}; only columns that are not nested can be partition columns");
                return Err(partition_error(&reason).hint("choose other partition columns"));
            }
            let Some(values) = rows.column_by_name(name) else {
                if self.default_value(column, 0)?.is_none() && !is_generated(column) {
                    return Err(partition_error("and the new rows have no such column").hint(ADD_COLUMN_HINT));
                }
                continue;
            };
            let has_empty_string =
                || values.as_string_opt::<i32>().is_some_and(|strings| strings.iter().any(|text| text == Some("")));
            if !column.is_nullable() && has_empty_string() {
                let error =
                    partition_error("which is NOT NULL, and the new rows have an empty string there, which Delta stores as null");
                return Err(error.hint("replace or filter empty strings in `prepare`"));
            }
        }
        Ok(())
    }

    /// Converts the columns of the rows, or the fields of a struct whose path is `prefix`.
    fn convert_fields(
        &self,
        table: &StructType,
        fields: &Fields,
        arrays: &[ArrayRef],
        rows: usize,
        null_rows: usize,
        prefix: &str,
    ) -> Result<(Fields, Vec<ArrayRef>), JobError> {
        let mut arrays_by_column = HashMap::new();
        for (field, values) in fields.iter().zip(arrays) {
            arrays_by_column.insert(find_column(table, field.name(), prefix)?.name(), values);
        }
        let (mut file_fields, mut file_arrays) = (Vec::new(), Vec::new());
        for column in table.fields() {
            let name = format!("{prefix}{}", column.name());
            let values = match arrays_by_column.get(column.name()) {
                Some(values) => self.convert_values(values, column.data_type(), &name)?,
                None => match self.omitted_values(column, rows, &name)? {
                    Some(values) => values,
                    None => continue,
                },
            };
            // The fields of a null struct are null, which NOT NULL allows.
            if !column.is_nullable() && values.null_count() > null_rows {
                return Err(null_error(&name));
            }
            let field = Field::new(column.physical_name(self.mapping), values.data_type().clone(), column.is_nullable());
            let id = column.column_mapping_id().filter(|_| self.mapping != ColumnMappingMode::None);
            let metadata = id.map(|id| (PARQUET_FIELD_ID_META_KEY.to_owned(), id.to_string()));
            file_fields.push(field.with_metadata(metadata.into_iter().collect::<HashMap<_, _>>()));
            file_arrays.push(values);
        }
        Ok((file_fields.into(), file_arrays))
    }

    /// Returns the values of a column that the rows omit, or `None` if the file leaves the column out.
    fn omitted_values(&self, column: &StructField, rows: usize, name: &str) -> Result<Option<ArrayRef>, JobError> {
        let is_primitive = matches!(column.data_type(), DeltaType::Primitive(_)) && *column.data_type() != DeltaType::VOID;
        match self.default_value(column, rows)? {
            Some(values) if is_primitive => Ok(Some(values)),
            _ if !column.is_nullable() && !is_generated(column) => {
                let message = format!("column `{name}` of this Delta table is NOT NULL, and the new rows have no such column");
                Err(JobError::at("", message).hint(ADD_COLUMN_HINT))
            }
            // A column of nulls has statistics, and keeps the schemas of the table's files equal.
            _ if is_primitive => self.convert_values(&new_null_array(&DataType::Null, rows), column.data_type(), name).map(Some),
            _ => Ok(None),
        }
    }

    /// Returns the default of a column, repeated `rows` times, if it has one.
    fn default_value(&self, column: &StructField, rows: usize) -> Result<Option<ArrayRef>, JobError> {
        let name = column.name();
        let Some(default) = column.column_default().map_err(|e| arrow_error(name, &e))?.filter(|_| self.has_defaults) else {
            return Ok(None);
        };
        let Some(value) = default.to_scalar().map_err(|e| arrow_error(name, &e))? else {
            let message = format!(
                "the new rows omit column `{name}`, whose default is {}; the Delta feature `allowColumnDefaults` is supported \
                 for literal defaults only",
                default.raw_sql()
            );
            return Err(JobError::at("", message).hint(ADD_COLUMN_HINT));
        };
        value.to_array(rows).map(Some).map_err(|e| arrow_error(name, &e))
    }

    /// Converts the values of column `name` to the Delta type `to`, recursing into lists, maps and structs.
    fn convert_values(&self, values: &ArrayRef, to: &DeltaType, name: &str) -> Result<ArrayRef, JobError> {
        let drop_hidden_values = |values: &ArrayRef| nested::drop_hidden_values(values).map_err(|e| arrow_error(name, &e));
        match (values.data_type(), to) {
            (DataType::Null, _) => {
                let target: DataType = to.try_into_arrow().map_err(|e| arrow_error(name, &e))?;
                Ok(new_null_array(&target, values.len()))
            }
            (_, DeltaType::Primitive(_)) => cast_primitive(values, to, name),
            (DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _), DeltaType::Array(array)) => {
                let lists = cast(values, &DataType::List(Arc::clone(item))).map_err(|e| arrow_error(name, &e))?;
                self.convert_lists(drop_hidden_values(&lists)?.as_list(), array, name)
            }
            (DataType::Map(..), DeltaType::Map(map)) => self.convert_maps(drop_hidden_values(values)?.as_map(), map, name),
            (DataType::Struct(fields), DeltaType::Struct(table) | DeltaType::Variant(table)) => {
                let values = drop_hidden_values(values)?;
                let structs = values.as_struct();
                let (fields, arrays) = self.convert_fields(
                    table,
                    fields,
                    structs.columns(),
                    structs.len(),
                    structs.null_count(),
                    &format!("{name}."),
                )?;
                Ok(Arc::new(StructArray::try_new(fields, arrays, structs.nulls().cloned()).map_err(|e| arrow_error(name, &e))?))
            }
            (from, _) => Err(type_mismatch(name, from, to)),
        }
    }

    fn convert_maps(&self, maps: &MapArray, map: &MapType, name: &str) -> Result<ArrayRef, JobError> {
        let keys = self.convert_values(maps.keys(), &map.key_type, &format!("{name}.key"))?;
        let path = format!("{name}.value");
        let values = self.convert_values(maps.values(), &map.value_type, &path)?;
        if !map.value_contains_null && values.null_count() > 0 {
            return Err(null_error(&path));
        }
        let key_field = Field::new("key", keys.data_type().clone(), false);
        let value_field = Field::new("value", values.data_type().clone(), map.value_contains_null);
        let entries = Arc::new(Field::new("key_value", DataType::Struct(vec![key_field, value_field].into()), false));
        nested::new_map(&entries, maps.offsets().clone(), vec![keys, values], maps.nulls().cloned())
            .map_err(|e| arrow_error(name, &e))
    }

    fn convert_lists(&self, lists: &ListArray, array: &ArrayType, name: &str) -> Result<ArrayRef, JobError> {
        let path = format!("{name}.element");
        let elements = self.convert_values(lists.values(), &array.element_type, &path)?;
        if !array.contains_null && elements.null_count() > 0 {
            return Err(null_error(&path));
        }
        let field = Arc::new(Field::new("element", elements.data_type().clone(), array.contains_null));
        let lists = ListArray::try_new(field, lists.offsets().clone(), elements, lists.nulls().cloned());
        Ok(Arc::new(lists.map_err(|e| arrow_error(name, &e))?))
    }
}

/// Looks up a field of the table, or of the struct whose path is `prefix`. The error lists the available fields.
fn find_column<'t>(table: &'t StructType, name: &str, prefix: &str) -> Result<&'t StructField, JobError> {
    table.field(name).ok_or_else(|| {
        let names: Vec<String> = table.fields().map(|column| format!("{prefix}{}", column.name())).collect();
        JobError::at("", format!("this Delta table has no column `{prefix}{name}`; it has {}", names.join(", ")))
            .hint("leave the column out or rename it, or set `schema_mode: merge` to add it to the table")
    })
}

fn null_error(name: &str) -> JobError {
    JobError::at("", format!("column `{name}` of the Delta table is NOT NULL, but the new rows have a null there"))
        .hint("fill or filter the nulls in `prepare`")
}

/// Partition values by column name, in the string form of the log.
pub(crate) type PartitionValues = BTreeMap<String, Option<String>>;

/// Returns a single value as the protocol spells it in partition values. An empty string stands for null.
pub(crate) fn format_partition_value(value: &ArrayRef) -> Result<String, ArrowError> {
    let options = FormatOptions::new()
        .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.6f"))
        .with_timestamp_tz_format(Some("%Y-%m-%dT%H:%M:%S%.6fZ"));
    if value.data_type() == &DataType::Binary {
        // Spark decodes the bytes as UTF-8, and so would change any others.
        return format_partition_value(&cast_strict(value, &DataType::Utf8)?);
    }
    let text = ArrayFormatter::try_new(value, &options)?.value(0).try_to_string()?;
    Ok(if value.data_type().is_floating() { text.replace("inf", "Infinity") } else { text })
}
