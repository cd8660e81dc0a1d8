//! Plain YAML documents, such as cluster files, which share the syntax, limits and diagnostics of job files.

use serde_json::{Map, Value};

use super::yaml::{self, YamlNode, YamlScalar, YamlScalarStyle, YamlValue};
use super::{JobDiagnostic, SpanMap};

/// A parsed document, in which nothing has been substituted.
#[derive(Debug)]
pub struct YamlDocument {
    /// The content.
    pub value: Value,
    spans: SpanMap,
}

impl YamlDocument {
    /// Parses one document.
    pub fn parse(text: &str) -> Result<Self, Vec<JobDiagnostic>> {
        let mut diagnostics = Vec::new();
        let root = yaml::parse(text, &mut diagnostics);
        if !diagnostics.is_empty() {
            return Err(diagnostics);
        }
        let mut spans = SpanMap::default();
        let value = root.map_or(Value::Null, |root| convert_node(&root, "", &mut spans));
        Ok(Self { value, spans })
    }

    /// Returns the line of a key path such as `workers.types[0]`, or of its closest ancestor.
    pub fn find_line(&self, path: &str) -> Option<usize> {
        self.spans.nearest(path).map(|span| span.line)
    }
}

/// Converts the node at `path` to JSON, and records the locations of its keys.
fn convert_node(node: &YamlNode, path: &str, spans: &mut SpanMap) -> Value {
    match &node.value {
        YamlValue::Scalar { text, style: YamlScalarStyle::Plain } => match yaml::resolve_scalar(text) {
            YamlScalar::Null => Value::Null,
            YamlScalar::Bool(value) => Value::from(value),
            YamlScalar::Int(value) => i64::try_from(value).map_or_else(|_| Value::from(text.as_str()), Value::from),
            YamlScalar::Float(value) if value.is_finite() => Value::from(value),
            YamlScalar::Float(_) | YamlScalar::Text(_) => Value::from(text.as_str()),
        },
        YamlValue::Scalar { text, .. } => Value::from(text.as_str()),
        YamlValue::List(items) => {
            items.iter().enumerate().map(|(index, item)| convert_node(item, &format!("{path}[{index}]"), spans)).collect()
        }
        YamlValue::Map(entries) => {
            let mut map = Map::new();
            for entry in entries {
                let path = if path.is_empty() { entry.key.clone() } else { format!("{path}.{}", entry.key) };
                spans.insert(path.as_str(), entry.span);
                map.insert(entry.key.clone(), convert_node(&entry.value, &path, spans));
            }
            Value::Object(map)
        }
    }
}
