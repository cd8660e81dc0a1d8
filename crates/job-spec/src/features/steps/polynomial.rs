//! The `polynomial` step: powers and products of columns up to a degree, like scikit-learn's
//! `PolynomialFeatures(include_bias=False)`.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::op::{FeatureOp, ProductOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumn;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

/// Maximum number of output columns per step.
const MAX_PRODUCTS: usize = 20_000;

pub const STEP: StepDefinition = StepDefinition {
    name: "polynomial",
    doc: "adds powers and products of the columns, named `<one>_pow2` and `<one>_x_<other>`",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "degree",
                ParameterRange::Integer(2, 5),
                ParameterDefault::Fixed("2"),
                "maximum total degree of a product",
            ),
        ],
        store_unchanged,
    ),
    aliases: &["PolynomialFeatures", "PolynomialExpansion"],
    plan: plan_arguments::<Polynomial>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Polynomial {
    columns: Vec<String>,
    degree: u32,
}

impl StepArguments for Polynomial {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        plan(planner, &self.columns, self.degree, self.degree)
    }
}

/// Plans all products with a total degree from 2 to `degree` in which no exponent exceeds `max_exponent`.
pub fn plan(planner: &mut FeaturePlanner<'_>, columns: &[String], degree: u32, max_exponent: u32) -> Vec<StepAction> {
    let names = planner.select_numeric(columns);
    // Each product is a list of (column, exponent) factors. Start with the empty product.
    let mut products: Vec<Vec<(String, u32)>> = vec![Vec::new()];
    // Extend each product built so far with every allowed power of the next column.
    for name in &names {
        let product_count = products.len();
        for index in 0..product_count {
            let current_degree: u32 = products[index].iter().map(|(_, exponent)| exponent).sum();
            for exponent in 1..=max_exponent.min(degree - current_degree) {
                let mut extended_product = products[index].clone();
                extended_product.push((name.clone(), exponent));
                products.push(extended_product);
            }
        }
        if products.len() > MAX_PRODUCTS {
            let message = format!("{} columns have more than {MAX_PRODUCTS} products of degree {degree}", names.len());
            planner.error("columns", message, "use fewer columns or a lower degree");
            return Vec::new();
        }
    }
    // Drop the empty product and the input columns themselves.
    products.retain(|factors| factors.iter().map(|(_, exponent)| exponent).sum::<u32>() > 1);
    let ops = products.into_iter().map(|factors| {
        let output = factors.iter().map(factor_name).collect::<Vec<_>>().join("_x_");
        planner.add(FeatureColumn::plain(&output, FeatureType::Float64));
        FeatureOp::Product(ProductOp { output, factors })
    });
    vec![StepAction::Ready(ops.collect())]
}

/// Returns a factor's part of the output column name, such as `age` or `age_pow2`.
fn factor_name((column, exponent): &(String, u32)) -> String {
    if *exponent == 1 { column.clone() } else { format!("{column}_pow{exponent}") }
}
