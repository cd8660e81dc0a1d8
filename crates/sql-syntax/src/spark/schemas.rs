//! Parses the schemas of PySpark programs: a type, or a list of fields.

use sheaf_sql_spec::error::{SqlResult, unsupported};

use super::Parser;
use super::types::type_ddl;
use crate::tree::NodeKind;

impl Parser<'_> {
    pub(crate) fn schema(&mut self) -> SqlResult<()> {
        let is_type = self.tokens.len() <= 2 || self.is_any_at(1, "< (");
        if is_type { self.schema_type() } else { self.list(Self::schema_field).map(drop) }
    }

    /// Parses a type. Unlike in a cast, its fields can have NOT NULL and COMMENT.
    fn schema_type(&mut self) -> SqlResult<()> {
        let first = self.position;
        let name = match self.eat_any("array map struct") {
            Some(name) => {
                self.expect("<")?;
                if name == "struct" {
                    self.list(Self::schema_field)?;
                } else {
                    self.nested(Self::schema_type)?;
                }
                if name == "map" {
                    self.expect(",")?;
                    self.nested(Self::schema_type)?;
                }
                self.expect(">")?;
                name.to_owned()
            }
            // Spark pads these in a schema.
            None if self.is_any_at(0, "char character") => return unsupported("the type CHAR", "use STRING"),
            None => type_ddl(&self.data_type()?),
        };
        self.mark(first, NodeKind::Type, &[name]);
        Ok(())
    }

    fn schema_field(&mut self) -> SqlResult<()> {
        let first = self.position;
        let mut names = vec![self.identifier()?];
        self.eat(":");
        self.nested(Self::schema_type)?;
        self.marked(NodeKind::NotNull, |parser| parser.eat("not null"));
        if self.eat("comment") {
            names.push(self.string()?);
        }
        self.mark(first, NodeKind::Field, &names);
        Ok(())
    }
}
