//! Iceberg schemas: converts their fields, initial defaults and name mapping to the columns of a snapshot.
//!
//! A column with an unknown type or an unsupported default gets a type of that name, so only a query that reads it is
//! rejected.

use std::collections::{BTreeMap, HashMap};

use arrow::datatypes::{DataType, Field};
use datafusion::common::ScalarValue;
use delta_kernel::schema::{ArrayType, DataType as DeltaType, MapType, StructField};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::values::PrimitiveType;
use crate::lake::snapshot::{SnapshotColumn, SnapshotField};
use crate::types::{self, ColumnSpec};

/// The names and types of the top-level columns that are not nested, by field ID.
pub(super) type PrimitiveColumns = BTreeMap<i32, (String, PrimitiveType)>;

/// The paths and types of the fields of structs that are not nested themselves, by field ID.
pub(super) type PrimitiveFields = BTreeMap<i32, (Vec<String>, PrimitiveType)>;

/// The names that fields have in files without field IDs, by field ID.
type NameMapping = HashMap<i32, Vec<String>>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct TableSchema {
    #[serde(default)]
    pub(super) schema_id: i32,
    pub(super) fields: Vec<SchemaField>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct SchemaField {
    pub(super) id: i32,
    pub(super) name: String,
    #[serde(default)]
    pub(super) required: bool,
    #[serde(rename = "type")]
    pub(super) field_type: FieldType,
    initial_default: Option<Value>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged, rename_all_fields = "kebab-case")]
pub(super) enum FieldType {
    Primitive(String),
    Struct {
        fields: Vec<SchemaField>,
    },
    List {
        element_id: i32,
        element: Box<FieldType>,
        #[serde(default)]
        element_required: bool,
    },
    Map {
        key_id: i32,
        key: Box<FieldType>,
        value_id: i32,
        value: Box<FieldType>,
        #[serde(default)]
        value_required: bool,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct MappedField {
    field_id: Option<i32>,
    names: Vec<String>,
    fields: Option<Vec<MappedField>>,
}

impl TableSchema {
    pub(super) fn to_columns(&self, name_mapping: Option<&str>) -> Result<Vec<SnapshotColumn>, String> {
        let roots: Vec<MappedField> = serde_json::from_slice(name_mapping.unwrap_or("[]").as_bytes())
            .map_err(|error| format!("the Iceberg property `schema.name-mapping.default` is invalid: {error}"))?;
        let mut mapping = NameMapping::new();
        let mut parents = HashMap::new();
        let mut pending: Vec<(Option<i32>, MappedField)> = roots.into_iter().map(|field| (None, field)).collect();
        while let Some((parent, MappedField { field_id, names, fields })) = pending.pop() {
            mapping.extend(field_id.map(|id| (id, names)));
            parents.extend(field_id.map(|id| (id, parent)));
            pending.extend(fields.into_iter().flatten().map(|child| (field_id, child)));
        }
        // Hive has migrated nested tables with a mapping that numbers the fields differently. It would give nulls and
        // other fields' values. Without it, the files that need it are rejected.
        if !self.fields.iter().all(|field| has_mapped_parents(&field.identify(&mapping), None, &parents)) {
            mapping.clear();
        }

        let convert =
            |field: &SchemaField| SnapshotColumn { spec: field.to_spec(), field: field.identify(&mapping), is_partition: false };
        Ok(self.fields.iter().map(convert).collect())
    }

    pub(super) fn list_primitive_columns(&self) -> PrimitiveColumns {
        self.fields.iter().filter_map(|field| Some((field.id, (field.name.clone(), field.field_type.to_primitive()?)))).collect()
    }

    /// Returns the nested fields that can be the source of a partition. Those in lists and maps cannot.
    pub(super) fn list_primitive_fields(&self) -> PrimitiveFields {
        let mut primitives = PrimitiveFields::new();
        let mut pending: Vec<(Vec<String>, &SchemaField)> = self.fields.iter().map(|field| (Vec::new(), field)).collect();
        while let Some((mut path, field)) = pending.pop() {
            path.push(field.name.clone());
            if let FieldType::Struct { fields } = &field.field_type {
                pending.extend(fields.iter().map(|child| (path.clone(), child)));
            } else if let Some(primitive) = field.field_type.to_primitive().filter(|_| path.len() > 1) {
                primitives.insert(field.id, (path, primitive));
            }
        }
        primitives
    }
}

/// Returns whether a field and its descendants have the same parents in the schema and in the name mapping.
fn has_mapped_parents(field: &SnapshotField, parent: Option<i32>, parents: &HashMap<i32, Option<i32>>) -> bool {
    field.id.and_then(|id| parents.get(&id)).is_none_or(|mapped| *mapped == parent)
        && field.children.iter().all(|child| has_mapped_parents(child, field.id, parents))
}

impl SchemaField {
    /// Returns the field of a Delta table that has the same values, if there is one.
    pub(super) fn to_delta(&self) -> Option<StructField> {
        Some(StructField::new(&self.name, self.field_type.to_delta()?, !self.required))
    }

    fn to_spec(&self) -> ColumnSpec {
        let name = self.name.clone();
        match self.to_arrow() {
            Err(unknown) => ColumnSpec::new(name, unknown.to_owned()),
            Ok(DataType::FixedSizeBinary(_)) => ColumnSpec::new(name, types::UUID.to_owned()),
            Ok(data_type) => {
                ColumnSpec::from_file(name, types::field_type_name(&Field::new("", data_type.clone(), true)), &data_type)
            }
        }
    }

    fn to_arrow(&self) -> Result<DataType, &str> {
        let data_type = self.field_type.to_arrow()?;
        match self.initial_default.is_some() && self.decode_default().is_none() {
            true => Err("of a field with a nested or invalid `initial-default`"),
            false => Ok(data_type),
        }
    }

    fn decode_default(&self) -> Option<ScalarValue> {
        self.field_type.to_primitive()?.decode_json(self.initial_default.as_ref()?)
    }

    fn identify(&self, mapping: &NameMapping) -> SnapshotField {
        SnapshotField { initial_default: self.decode_default(), ..self.field_type.identify(self.id, &self.name, mapping) }
    }
}

impl FieldType {
    fn to_delta(&self) -> Option<DeltaType> {
        Some(match self {
            Self::Primitive(name) => match name.as_str() {
                "int" => DeltaType::INTEGER,
                "timestamp" => DeltaType::TIMESTAMP_NTZ,
                "timestamptz" => DeltaType::TIMESTAMP,
                // The other names are the same in both formats.
                _ => serde_json::from_value(name.replace(' ', "").into())
                    .ok()
                    .filter(|known| matches!(known, DeltaType::Primitive(_)))?,
            },
            Self::Struct { fields } => {
                DeltaType::try_struct_type(fields.iter().map(SchemaField::to_delta).collect::<Option<Vec<_>>>()?).ok()?
            }
            Self::List { element, element_required, .. } => ArrayType::new(element.to_delta()?, !element_required).into(),
            Self::Map { key, value, value_required, .. } => {
                MapType::new(key.to_delta()?, value.to_delta()?, !value_required).into()
            }
        })
    }

    fn to_primitive(&self) -> Option<PrimitiveType> {
        match self {
            Self::Primitive(name) => PrimitiveType::parse(name),
            _ => None,
        }
    }

    /// Returns the Arrow type, or the name of the first unknown type in this one.
    fn to_arrow(&self) -> Result<DataType, &str> {
        Ok(match self {
            Self::Primitive(name) => PrimitiveType::parse(name).ok_or(name.as_str())?.0,
            Self::Struct { fields } => {
                let fields = fields.iter().map(|field| field.to_arrow().map(|child| Field::new(&field.name, child, true)));
                DataType::Struct(fields.collect::<Result<_, _>>()?)
            }
            Self::List { element, .. } => types::list(element.to_arrow()?),
            Self::Map { key, value, .. } => {
                let entries = vec![Field::new("key", key.to_arrow()?, false), Field::new("value", value.to_arrow()?, true)];
                DataType::Map(Field::new_struct("entries", entries, false).into(), false)
            }
        })
    }

    fn identify(&self, id: i32, name: &str, mapping: &NameMapping) -> SnapshotField {
        let children = match self {
            Self::Primitive(_) => Vec::new(),
            Self::Struct { fields } => fields.iter().map(|field| field.identify(mapping)).collect(),
            Self::List { element_id, element, .. } => vec![element.identify(*element_id, "element", mapping)],
            Self::Map { key_id, key, value_id, value, .. } => {
                vec![key.identify(*key_id, "key", mapping), value.identify(*value_id, "value", mapping)]
            }
        };
        let physical_names = mapping.get(&id).cloned().unwrap_or_default();
        SnapshotField { name: name.to_owned(), id: Some(id), physical_names, initial_default: None, children }
    }
}
