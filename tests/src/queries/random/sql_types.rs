//! The SQL types on which DataFusion and DuckDB agree.

/// The type of a generated expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum GeneratedType {
    /// Integers.
    Int,
    /// Decimals with a scale of 3.
    Decimal,
    /// Floats that are multiples of 0.25, so that their sums are exact in any order.
    Float,
    /// Strings.
    Text,
    /// Dates.
    Date,
    /// Timestamps without a time zone.
    Time,
    /// Booleans.
    Bool,
}

impl GeneratedType {
    /// All types.
    pub const ALL: [GeneratedType; 7] = [
        GeneratedType::Int,
        GeneratedType::Decimal,
        GeneratedType::Float,
        GeneratedType::Text,
        GeneratedType::Date,
        GeneratedType::Time,
        GeneratedType::Bool,
    ];

    /// Returns the name of the type in a `CAST`.
    pub fn sql_name(self) -> &'static str {
        match self {
            GeneratedType::Int => "BIGINT",
            GeneratedType::Decimal => "DECIMAL(12, 3)",
            GeneratedType::Float => "DOUBLE",
            GeneratedType::Text => "VARCHAR",
            GeneratedType::Date => "DATE",
            GeneratedType::Time => "TIMESTAMP",
            GeneratedType::Bool => "BOOLEAN",
        }
    }
}
