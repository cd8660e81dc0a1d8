//! The `pca` step: principal component analysis, like scikit-learn's `PCA`.

use serde::Deserialize;
use sheaf_learn::parameter::{NAME, Range, Unsaid, row};
use sheaf_learn::statistics::covariance::MOST_COLUMNS;

use crate::features::facts::Statistic;
use crate::features::frame::Col;
use crate::features::op::{Op, Project};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::types::Type;

pub const STEP: Step = Step {
    name: "pca",
    doc: "principal component analysis: replaces the columns with their projections onto the directions of greatest variance",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("components", Range::Whole(1, MOST_COLUMNS as u64), Unsaid::Needed, "number of components")
                .same(&["k", "n_components"]),
            row("whiten", Range::Flag, Unsaid::Is("false"), "scale each component to unit variance"),
            row("as", NAME, Unsaid::Is("pca"), "prefix of the output columns, which end in _1, _2 and so on").same(&["output", "output_col"]),
        ],
        as_written,
    ),
    same: &["PCA"],
    plan: planned::<Pca>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pca {
    columns: Vec<String>,
    components: usize,
    whiten: bool,
    r#as: String,
}

impl Arguments for Pca {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let Pca { columns, components, whiten, r#as: name } = self;
        let names = planner.numbers(&columns);
        if components > names.len() && !names.is_empty() {
            let message = format!("cannot compute {components} components from {} columns", names.len());
            planner.error("components", message, "`components` must not exceed the number of columns");
        }
        if names.len() > MOST_COLUMNS {
            planner.error("columns", format!("too many columns: {}", names.len()), format!("the maximum is {MOST_COLUMNS}"));
        }
        for column in &names {
            planner.consume(column);
        }
        let outputs: Vec<(String, Vec<f64>)> = (1..=components).map(|i| (format!("{name}_{i}"), Vec::new())).collect();
        for (output, _) in &outputs {
            planner.add(Col::plain(output, Type::Float64));
        }
        let op = Op::Project(Project { columns: names.clone(), means: Vec::new(), outputs });
        vec![Planned::learn("pca", Statistic::Covariance, names, vec![op], move |op, facts| {
            if let Op::Project(project) = op {
                let (means, components) = facts.components(&project.columns)?;
                project.means = means;
                for ((_, factors), (variance, vector)) in project.outputs.iter_mut().zip(components) {
                    let scale = if whiten && variance > 0.0 { 1.0 / variance.sqrt() } else { 1.0 };
                    *factors = vector.into_iter().map(|x| x * scale).collect();
                }
            }
            Ok(())
        })]
    }
}
