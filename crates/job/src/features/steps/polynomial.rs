//! `polynomial`: powers and products of columns up to a degree, as scikit-learn's `PolynomialFeatures(include_bias=False)`.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::frame::Col;
use crate::features::op::{Op, Product};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::types::Type;

/// Most new columns of a step.
const MOST: usize = 20_000;

pub const STEP: Step = Step {
    name: "polynomial",
    doc: "adds powers and products of the columns as `<one>_pow2` and `<one>_x_<other>`",
    takes: Takes::Keys(
        &[COLUMNS, row("degree", Range::Whole(2, 5), Unsaid::Is("2"), "largest sum of a product's exponents")],
        as_written,
    ),
    same: &["PolynomialFeatures", "PolynomialExpansion"],
    plan: planned::<Polynomial>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Polynomial {
    columns: Vec<String>,
    degree: u32,
}

impl Arguments for Polynomial {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        plan(planner, &self.columns, self.degree, self.degree)
    }
}

/// Adds the products of a degree of at least 2; no exponent is above `most`.
pub fn plan(planner: &mut Planner<'_>, columns: &[String], degree: u32, most: u32) -> Vec<Planned> {
    let names = planner.numbers(columns);
    let mut products: Vec<Vec<(String, u32)>> = vec![Vec::new()];
    for name in &names {
        let so_far = products.len();
        for at in 0..so_far {
            let used: u32 = products[at].iter().map(|(_, exponent)| exponent).sum();
            for exponent in 1..=most.min(degree - used) {
                let mut longer = products[at].clone();
                longer.push((name.clone(), exponent));
                products.push(longer);
            }
        }
        if products.len() > MOST {
            let message = format!("{} columns have more than {MOST} products of degree {degree}", names.len());
            planner.error("columns", message, "name fewer columns, or a lower degree");
            return Vec::new();
        }
    }
    products.retain(|factors| factors.iter().map(|(_, exponent)| exponent).sum::<u32>() > 1);
    let ops = products.into_iter().map(|factors| {
        let output = factors.iter().map(power).collect::<Vec<_>>().join("_x_");
        planner.add(Col::plain(&output, Type::Float64));
        Op::Product(Product { output, factors })
    });
    vec![Planned::Ready(ops.collect())]
}

fn power((column, exponent): &(String, u32)) -> String {
    if *exponent == 1 { column.clone() } else { format!("{column}_pow{exponent}") }
}
