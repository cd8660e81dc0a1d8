//! The `polynomial` step: powers and products of columns up to a degree, like scikit-learn's
//! `PolynomialFeatures(include_bias=False)`.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::frame::Col;
use crate::features::op::{Op, Product};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::types::Type;

/// Maximum number of output columns per step.
const MOST: usize = 20_000;

pub const STEP: Step = Step {
    name: "polynomial",
    doc: "adds powers and products of the columns, named `<one>_pow2` and `<one>_x_<other>`",
    takes: Takes::Keys(
        &[COLUMNS, row("degree", Range::Whole(2, 5), Unsaid::Is("2"), "maximum total degree of a product")],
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

/// Plans all products with a total degree from 2 to `degree` in which no exponent exceeds `max_exponent`.
pub fn plan(planner: &mut Planner<'_>, columns: &[String], degree: u32, most: u32) -> Vec<Planned> {
    let names = planner.numbers(columns);
    let mut products: Vec<Vec<(String, u32)>> = vec![Vec::new()];
    // Extend each product built so far with every allowed power of the next column.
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
            planner.error("columns", message, "use fewer columns or a lower degree");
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
