//! The `hash` step: feature hashing of `column=value` strings into one sparse column (Weinberger et al. 2009).
//!
//! The bucket and the sign come from 32-bit MurmurHash3, as in scikit-learn's `FeatureHasher`. The step needs no
//! fitting. The input columns are removed from the feature set.

use serde::Deserialize;
use serde_json::{Value, json};
use sheaf_learn::parameter::{NAME, Range, Unsaid, row};

use crate::features::frame::{Col, Kind};
use crate::features::op::{Hashed, Op};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Refusal, Step, Takes, Written, planned};
use crate::features::types::Type;

pub const STEP: Step = Step {
    name: "hash",
    doc: "feature hashing: maps `column=value` strings to the buckets of one sparse column with signed MurmurHash3",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("size", Range::Whole(1, 1 << 24), Unsaid::Needed, "number of hash buckets; more buckets cause fewer collisions").same(&[
                "n_features",
                "num_features",
                "buckets",
                "num_buckets",
            ]),
            row("as", NAME, Unsaid::Is("hash"), "name of the new column").same(&["output", "output_col", "name"]),
        ],
        kept,
    ),
    same: &["FeatureHasher"],
    plan: planned::<Hash>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Hash {
    columns: Vec<String>,
    size: u32,
    output: String,
}

fn kept(written: Written) -> Result<Value, Refusal> {
    Ok(json!({"columns": written.get("columns"), "size": written.get("size"), "output": written.get("as")}))
}

impl Arguments for Hash {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let Hash { columns, size, output } = self;
        let columns = planner.categories_of(&columns, true);
        if size == 0 || size > 1 << 24 {
            planner.error("size", format!("invalid number of hash buckets: {size}"), "use 1 to 16777216; a power of two distributes values best");
        }
        for name in &columns {
            planner.consume(name);
        }
        let beside = planner.frame.get(&output).is_some_and(|c| !columns.contains(&c.name) || c.role.is_some());
        if beside || output.is_empty() {
            let message = format!("output column `{output}` already exists, or the name is empty");
            planner.error("output", message, "choose another name");
        } else {
            planner.frame.put(Col { kind: Kind::Sparse(size), ..Col::plain(&output, Type::Text) });
        }
        vec![Planned::Ready(vec![Op::Hash(Hashed { columns, size, output })])]
    }
}
