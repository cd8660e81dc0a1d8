//! The `pca` step: principal component analysis, like scikit-learn's `PCA`.

use serde::Deserialize;
use sheaf_learn_statistics::covariance::MAX_COVARIANCE_COLUMNS;
use sheaf_model_spec::parameter::{NAME, ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::op::{FeatureOp, ProjectionOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumn;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

pub const STEP: StepDefinition = StepDefinition {
    name: "pca",
    doc: "principal component analysis: replaces the columns with their projections onto the directions of greatest variance",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "components",
                ParameterRange::Integer(1, MAX_COVARIANCE_COLUMNS as u64),
                ParameterDefault::Required,
                "number of components",
            )
            .with_aliases(&["k", "n_components"]),
            define_parameter(
                "whiten",
                ParameterRange::Boolean,
                ParameterDefault::Fixed("false"),
                "scale each component to unit variance",
            ),
            define_parameter(
                "as",
                NAME,
                ParameterDefault::Fixed("pca"),
                "prefix of the output columns, which end in _1, _2 and so on",
            )
            .with_aliases(&["output", "output_col"]),
        ],
        store_unchanged,
    ),
    aliases: &["PCA"],
    plan: plan_arguments::<Pca>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pca {
    columns: Vec<String>,
    components: usize,
    whiten: bool,
    /// Prefix of the output column names.
    r#as: String,
}

impl StepArguments for Pca {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let Pca { columns, components, whiten, r#as: name } = self;
        let names = planner.select_numeric(&columns);
        if components > names.len() && !names.is_empty() {
            let message = format!("cannot compute {components} components from {} columns", names.len());
            planner.error("components", message, "`components` must not exceed the number of columns");
        }
        if names.len() > MAX_COVARIANCE_COLUMNS {
            planner.error(
                "columns",
                format!("too many columns: {}", names.len()),
                format!("the maximum is {MAX_COVARIANCE_COLUMNS}"),
            );
        }
        for column in &names {
            planner.consume(column);
        }
        let outputs: Vec<(String, Vec<f64>)> = (1..=components).map(|i| (format!("{name}_{i}"), Vec::new())).collect();
        for (output, _) in &outputs {
            planner.add(FeatureColumn::plain(output, FeatureType::Float64));
        }
        let op = FeatureOp::Project(ProjectionOp { columns: names.clone(), means: Vec::new(), outputs });
        vec![StepAction::fit_constants("pca", FeatureStatistic::Covariance, names, vec![op], move |op, statistics| {
            if let FeatureOp::Project(projection) = op {
                let (means, components) = statistics.components(&projection.columns)?;
                projection.means = means;
                for ((_, coefficients), (variance, eigenvector)) in projection.outputs.iter_mut().zip(components) {
                    // Whitening divides each component by its standard deviation.
                    let scale = if whiten && variance > 0.0 { 1.0 / variance.sqrt() } else { 1.0 };
                    *coefficients = eigenvector.into_iter().map(|x| x * scale).collect();
                }
            }
            Ok(())
        })]
    }
}
