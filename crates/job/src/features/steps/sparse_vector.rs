//! `sparse_vector`: parses strings of `index:value` pairs into a sparse feature, without expanding them to dense columns.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::frame::Kind;
use crate::features::op::Op;
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::words::texts;

pub const STEP: Step = Step {
    name: "sparse_vector",
    doc: "parses strings of `index:value` pairs, such as `0:1.5 7:2`, into a sparse vector; indices start at 0",
    takes: Takes::Keys(&[COLUMNS, row("size", Range::Whole(1, 1 << 24), Unsaid::Needed, "length of the vector")], as_written),
    same: &[],
    plan: planned::<SparseVector>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SparseVector {
    columns: Vec<String>,
    size: u32,
}

impl Arguments for SparseVector {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let columns = texts(planner, &self.columns);
        for name in &columns {
            planner.encode(name, Kind::Sparse(self.size));
        }
        vec![Planned::Ready(columns.into_iter().map(|column| Op::SparseVector { column, size: self.size }).collect())]
    }
}
