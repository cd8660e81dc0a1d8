//! The `bucketize` step: binning with explicit bin edges.

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::frame::Kind;
use crate::features::op::{Bins, Op};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Refusal, Step, Takes, Written, planned};
use crate::features::types::Type;

const EDGES: Range = Range::Other("ascending numbers", r#"{"type": "array", "items": {"type": "number"}, "minItems": 1}"#);

pub const STEP: Step = Step {
    name: "bucketize",
    doc: "replaces each value with its bin index, which is the number of edges at or below the value",
    takes: Takes::Keys(
        &[COLUMNS, row("edges", EDGES, Unsaid::Needed, "the boundaries between the bins").same(&["boundaries", "bins"])],
        ascending,
    ),
    same: &["Bucketizer", "digitize"],
    plan: planned::<Bucketize>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Bucketize {
    columns: Vec<String>,
    edges: Vec<f64>,
}

fn ascending(written: Written) -> Result<Value, Refusal> {
    let edges = written.get("edges").and_then(|edges| serde_json::from_value::<Vec<f64>>(edges.clone()).ok());
    match edges {
        Some(edges) if !edges.is_empty() && edges.windows(2).all(|two| two[0] < two[1]) => Ok(Value::Object(written)),
        _ => Err(("edges", "`edges` must be a list of strictly increasing numbers", "for example `edges: [18, 65]` for three bins")),
    }
}

impl Arguments for Bucketize {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        plan(planner, &self.columns, &self.edges)
    }
}

/// Plans binning with the given edges.
pub fn plan(planner: &mut Planner<'_>, columns: &[String], edges: &[f64]) -> Vec<Planned> {
    let bins = |column: &String| Op::Bins(Bins { column: column.clone(), edges: edges.to_vec() });
    vec![Planned::Ready(binned(planner, columns).iter().map(bins).collect())]
}

/// Resolves the columns to bin, changes their type to integer, and returns their names.
pub fn binned(planner: &mut Planner<'_>, columns: &[String]) -> Vec<String> {
    let names = planner.numbers(columns);
    for name in &names {
        planner.replace(name, Kind::Plain(Type::Int(32)));
    }
    names
}
