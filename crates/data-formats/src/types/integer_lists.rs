//! Columns that are lists of narrow integers.
//!
//! The default dialect reads them all as `list(int64)`. Spark's dialect needs the stored width, because it decides result
//! types, overflow and hash values.

use arrow::datatypes::DataType;

use super::ColumnSpec;

/// Returns the width in bits of the signed integers that hold the elements, if a type is a list of integers.
pub(crate) fn find_element_bits(file_type: &DataType) -> Option<u8> {
    use DataType as T;
    let (T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _)) = file_type else { return None };
    match item.data_type() {
        T::Int8 => Some(8),
        T::Int16 | T::UInt8 => Some(16),
        T::Int32 | T::UInt16 => Some(32),
        T::Int64 | T::UInt32 => Some(64),
        _ => None,
    }
}

impl ColumnSpec {
    /// Returns the type name of a list of integers at its stored width.
    pub fn stored_list_kind(&self) -> Option<String> {
        self.element_bits.filter(|_| self.kind == "list(int64)").map(|bits| format!("list(int{bits})"))
    }

    /// Settles the type of a list of integers: its stored width if `keeps_width` is set, and otherwise 64 bits.
    pub fn choose_list_width(&mut self, keeps_width: bool) {
        if keeps_width && let Some(kind) = self.stored_list_kind() {
            self.kind = kind;
        }
        self.element_bits = None;
    }
}
