//! The names that nested types had in the releases that could not read them.
//!
//! Data fingerprints cover the type names of all columns of a table, including those that a job does not read. They keep
//! using these names, so that a job that was accepted before an upgrade still recognizes its input.

use arrow::datatypes::DataType;

use super::{ColumnSpec, VECTOR, is_composite_name};

/// A prefix that makes any type name opaque.
const OPAQUE_PREFIX: &str = "opaque ";

/// Returns the former name of a nested type as a file declares it, if it differs from the current name `kind`.
pub(crate) fn find_opaque_name(file_type: &DataType, kind: &str) -> Option<String> {
    (kind != VECTOR && was_opaque(file_type)).then(|| file_type.to_string().to_ascii_lowercase()).filter(|name| name != kind)
}

fn was_opaque(data_type: &DataType) -> bool {
    use DataType as T;
    match data_type {
        T::Dictionary(_, value) => was_opaque(value),
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) => {
            let item = item.data_type();
            *item == T::UInt64 || !(item.is_integer() || item.is_floating())
        }
        other => other.is_nested(),
    }
}

/// Makes the name of a composite type opaque. Returns whether the name changed.
pub fn make_composite_opaque(kind: &mut String) -> bool {
    let is_composite = is_composite_name(kind);
    if is_composite {
        kind.insert_str(0, OPAQUE_PREFIX);
    }
    is_composite
}

impl ColumnSpec {
    /// Returns the column as a data fingerprint describes it.
    #[must_use]
    pub fn for_fingerprint(&self) -> Self {
        Self::new(self.name.clone(), self.opaque_kind.as_ref().unwrap_or(&self.kind).clone())
    }

    /// Returns whether the column has the type that a model of any release recorded as `kind`.
    pub fn has_recorded_type(&self, kind: &str) -> bool {
        let kind = kind.strip_prefix(OPAQUE_PREFIX).unwrap_or(kind);
        self.kind == kind || self.opaque_kind.as_deref() == Some(kind) || self.stored_list_kind().as_deref() == Some(kind)
    }
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::Field;

    use super::super::{field_type_name, list, parse, spark_vector};
    use super::*;

    /// An upgrade of Arrow could change these names, and with them the fingerprints of stored jobs.
    #[test]
    fn fingerprints_use_the_released_type_names() {
        let parquet_list = |item: DataType| DataType::List(Field::new("element", item, true).into());
        let record = DataType::Struct(vec![Field::new("A", DataType::Int64, true)].into());
        for (file_type, released) in [
            (parquet_list(DataType::Utf8), "list(utf8, field: 'element')"),
            (parquet_list(record), r#"list(struct("a": int64), field: 'element')"#),
            (parquet_list(parquet_list(DataType::Int32)), "list(list(int32, field: 'element'), field: 'element')"),
            (parquet_list(DataType::Int32), "list(int64)"),
            (list(DataType::Utf8), "list(utf8)"),
            (spark_vector(), VECTOR),
        ] {
            let mut kind = field_type_name(&Field::new("c", file_type.clone(), true));
            let column = ColumnSpec::from_file("c".into(), kind.clone(), &file_type);
            assert_eq!(serde_json::json!(column.for_fingerprint()), serde_json::json!({"name": "c", "type": released}));
            assert_eq!(make_composite_opaque(&mut kind), parse(&kind).is_none());
            assert!(column.has_recorded_type(released) && column.has_recorded_type(&kind));
        }
    }
}
