//! Database extracts in a job result: the record of the rows that each query returned.

use serde::{Deserialize, Serialize};
use sheaf_data_formats::database::scope::TableExtract;
use sheaf_table_spec::TableSpec;

use super::macros::result_structs;

result_structs! {
    /// The rows that a job read from a database.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct DatabaseExtract {
        /// The name of the job's table.
        pub name: String,
        /// The name of the connection.
        pub connection: String,
        /// The query with its placeholders, or the name of the database's table.
        pub query: String,
        /// The time at which the query was sent, in RFC 3339 format.
        pub extracted_at: String,
        /// The number of rows.
        pub rows: u64,
        /// A hash of the columns and rows, which does not depend on the order of the rows.
        pub content_hash: String,
        /// The directory of the Parquet files, if they are kept.
        pub location: Option<String>,
    }
}

impl DatabaseExtract {
    /// Returns whether this is the extract of a table.
    pub fn belongs_to(&self, table: &TableSpec) -> bool {
        self.name == table.name
            && table.connection.as_ref() == Some(&self.connection)
            && table.query.as_ref().or(table.table.as_ref()) == Some(&self.query)
    }
}

impl From<TableExtract> for DatabaseExtract {
    fn from(TableExtract { table, stored, .. }: TableExtract) -> Self {
        Self {
            name: table.name,
            connection: table.connection.unwrap_or_default(),
            query: table.query.or(table.table).unwrap_or_default(),
            extracted_at: stored.extracted_at,
            rows: stored.content.rows,
            content_hash: stored.content.hash,
            location: table.keep.then_some(stored.location),
        }
    }
}
