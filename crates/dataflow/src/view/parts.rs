//! Cache keys for the parts of an encoded shard.
//!
//! Views overlap: profiling, fitting and training often read the same columns. Each part's key covers everything that
//! its values depend on, so a worker's cache computes the part once, whichever view requests it first.

use std::collections::{BTreeSet, HashMap};

use serde::Serialize;
use sha2::{Digest as _, Sha256};
use sheaf_job::Param;
use sheaf_learn::shard::FeatureKind;
use sheaf_learn::target_transform::TargetTransform;

use crate::features::Type;
use crate::features::run::{self, Lowered, Typed};
use crate::features::trace::Trail;
use crate::view::{RowIds, Source, Test, View};

/// A separately cached part of an encoded shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The number of rows and the split boundaries.
    Frame,
    /// A column, by its position among the outputs.
    Column(usize),
    /// The target values.
    Target,
    /// Row weights.
    Weight,
    /// Offsets.
    Offset,
    /// The ranking groups.
    Query,
    /// Row ids.
    RowIds,
}

/// The portion of a cache key that determines which rows are included, and in what order.
#[derive(Serialize)]
struct Frame<'a> {
    split: &'a crate::split::SplitRule,
    filter: Option<(&'a str, &'a std::collections::BTreeMap<String, Param>)>,
    not_null: &'a [String],
}

/// The portion of a cache key that determines a column's values.
#[derive(Serialize)]
struct Made<'a> {
    kind: &'a str,
    column: &'a str,
    ops: Vec<Typed>,
    reads: Vec<(&'a str, Type)>,
    test: Option<&'a Test>,
    filter: Option<(&'a str, &'a std::collections::BTreeMap<String, Param>)>,
    /// The held-out fold, which affects only cross-fitted columns.
    #[serde(skip_serializing_if = "Option::is_none")]
    held_out: Option<u32>,
}

impl View {
    /// Returns the parts of the encoded shards, each with its cache key.
    pub fn parts(&self) -> Vec<(Part, String)> {
        let frame = self.frame();
        let mut out = vec![(Part::Frame, text(&"frame"))];
        let all = run::lower(&self.steps, &self.columns, &self.traced().1);
        let trail = Trail::of(&self.steps);
        let outputs = self.outputs.iter().enumerate();
        let positions: HashMap<&String, usize> = self.columns.iter().map(|(name, _)| name).zip(0..).collect();
        out.extend(
            outputs.map(|(at, output)| (Part::Column(at), self.made(&all, &trail, &positions, &output.name, &output.source))),
        );
        let target = self.target_transform.map_or("target", TargetTransform::name);
        out.extend(self.target.as_ref().map(|t| (Part::Target, text(&(target, t)))));
        out.extend(self.weight.as_ref().map(|w| (Part::Weight, text(&("weight", w)))));
        out.extend(self.offset.as_ref().map(|o| (Part::Offset, text(&("offset", o)))));
        out.extend(self.query.as_ref().map(|q| (Part::Query, text(&("query", q)))));
        out.extend((self.row_ids != RowIds::Without).then(|| (Part::RowIds, text(&("ids", &self.row_ids)))));
        out.into_iter().map(|(part, made)| (part, format!("{frame}{made}"))).collect()
    }

    /// Returns a view that produces only `parts`, for the same rows in the same order. The frame is always included.
    ///
    /// A view outputs either features or other transformed columns, never both, so omitting some does not change the
    /// others.
    pub fn only(&self, parts: &[Part]) -> View {
        let parts: BTreeSet<Part> = parts.iter().copied().collect();
        let wanted = |part| parts.contains(&part);
        let outputs = self.outputs.iter().enumerate().filter(|(at, _)| wanted(Part::Column(*at)));
        View {
            outputs: outputs.map(|(_, output)| output.clone()).collect(),
            target: self.target.clone().filter(|_| wanted(Part::Target)),
            weight: self.weight.clone().filter(|_| wanted(Part::Weight)),
            offset: self.offset.clone().filter(|_| wanted(Part::Offset)),
            query: self.query.clone().filter(|_| wanted(Part::Query)),
            row_ids: match self.row_ids {
                RowIds::OfRows | RowIds::OfGroups(_) if !wanted(Part::RowIds) => RowIds::Without,
                // ID columns also filter the rows, so they must be retained.
                _ => self.row_ids.clone(),
            },
            ..self.clone()
        }
    }

    fn frame(&self) -> String {
        let not_null: &[String] = match &self.row_ids {
            RowIds::OfColumns(columns) => columns,
            _ => &[],
        };
        let filter = self.filter.as_deref().map(|f| (f, &self.params));
        let frame = text(&Frame { split: &self.split, filter, not_null });
        // Hash a long key, because every part's key repeats it and a split may list a thousand groups.
        if frame.len() > 1024 { format!("{:x}", Sha256::digest(frame)) } else { frame }
    }

    fn made(&self, all: &Lowered, trail: &Trail<'_>, positions: &HashMap<&String, usize>, name: &str, source: &Source) -> String {
        let (kind, column, test, filter) = match source {
            Source::Feature => (kind_of(trail, name), name, None, None),
            // Hash it, because it may contain an entire model.
            Source::Beside(beside) => return format!("beside {:x}", Sha256::digest(text(beside))),
            Source::Number(column) => (NUMBER, column.as_str(), None, None),
            Source::Text(column) => ("text", column.as_str(), None, None),
            Source::Glimpse(column) => ("glimpse", column.as_str(), None, None),
            // A tested predicate reads parameters, just as a filter does.
            Source::Flag { test: test @ Test::True(_), filter } => {
                ("flag", "", Some(test), Some((filter.as_deref().unwrap_or_default(), &self.params)))
            }
            Source::Flag { test, filter } => ("flag", "", Some(test), filter.as_deref().map(|f| (f, &self.params))),
        };
        let reads = match test {
            Some(Test::Null(column) | Test::Outside { column, .. }) => Some(column.clone()),
            Some(Test::Row | Test::True(_)) => None,
            None => Some(column.to_owned()),
        };
        let (ops, inputs) = all.only(reads);
        // In the order of the view's columns.
        let inputs: BTreeSet<usize> = inputs.iter().filter_map(|name| positions.get(name).copied()).collect();
        let reads = inputs.into_iter().map(|at| (self.columns[at].0.as_str(), self.columns[at].1));
        let held_out = self.held_out.filter(|_| run::tell_training_rows(&ops));
        text(&Made { kind, column, ops, reads: reads.collect(), test, filter, held_out })
    }
}

/// Returns the kind of a feature for its cache key. A numeric feature is stored before its trailing affine steps, so it
/// shares a key with the unscaled column.
fn kind_of(trail: &Trail<'_>, feature: &str) -> &'static str {
    match trail.follow(feature).feature.kind {
        FeatureKind::Numeric { .. } => NUMBER,
        FeatureKind::Slots { .. } | FeatureKind::Sparse { .. } | FeatureKind::Words { .. } => "encoded",
    }
}

const NUMBER: &str = "number";

fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("plain data always serializes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::{FittedStep, Op};
    use crate::split::SplitRule;
    use crate::view::Output;

    fn view(source: Source, steps: Vec<FittedStep>) -> View {
        let outputs = ["x", "y"].map(|name| Output {
            name: name.into(),
            source: match &source {
                Source::Feature => Source::Feature,
                _ => Source::Number(name.into()),
            },
        });
        let columns = ["x", "y", "z"].map(|name| (name.to_owned(), Type::Float32));
        View { steps, outputs: outputs.into(), ..View::of(columns.into()) }
    }

    fn standardized(column: &str) -> Vec<FittedStep> {
        let affine = Op::Affine(sheaf_job::features::op::Affine { column: column.into(), shift: 1.0, scale: 2.0 });
        vec![FittedStep { id: "s".into(), place: "features[0]".into(), ops: vec![affine] }]
    }

    fn names(view: &View) -> Vec<String> {
        view.parts().into_iter().map(|(_, name)| name).collect()
    }

    #[test]
    fn a_standardised_feature_is_the_column_that_it_was_fitted_on() {
        let raw = names(&view(Source::Number(String::new()), Vec::new()));
        assert_eq!(names(&view(Source::Feature, standardized("x"))), raw);
        let applied = names(&view(Source::Number(String::new()), standardized("x")));
        assert_ne!(applied[1], raw[1], "a number has every step applied");
        assert_eq!(applied[2], raw[2]);
    }

    #[test]
    fn another_order_of_rows_is_another_part() {
        let plain = view(Source::Feature, Vec::new());
        let split = View {
            split: SplitRule::Random { seed: 7, test: 0.2, validation: 0.0, query: None, folds: 0, groups: Vec::new() },
            ..plain.clone()
        };
        let filtered = View { filter: Some("x > 0".into()), ..plain.clone() };
        let distinct = View { row_ids: RowIds::OfColumns(vec!["z".into()]), ..plain.clone() };
        for other in [split, filtered, distinct] {
            assert!(names(&plain).iter().zip(names(&other)).all(|(a, b)| *a != b), "{other:?}");
        }
    }

    #[test]
    fn a_fold_that_is_held_out_changes_no_part() {
        let split = SplitRule::Random { seed: 7, test: 0.2, validation: 0.0, query: None, folds: 5, groups: Vec::new() };
        let whole = View { split, ..view(Source::Feature, Vec::new()) };
        assert_eq!(names(&View { held_out: Some(3), ..whole.clone() }), names(&whole));
    }

    #[test]
    fn only_some_parts_are_made() {
        let view = view(Source::Feature, standardized("y"));
        let made = view.only(&[Part::Column(1)]);
        assert_eq!(made.outputs.iter().map(|o| o.name.as_str()).collect::<Vec<_>>(), ["y"]);
        assert_eq!(names(&made)[1], names(&view)[2]);
        assert_eq!(made.inputs(), ["y"]);
    }
}
