//! The Hessian of multinomial logistic regression, estimated from a sample of the rows. It preconditions the final
//! L-BFGS steps.

use sheaf_learn_core::kernels::{self, AffineTransform, CHUNK, DesignMatrix, GlmLoss, LinearPredictor, RowTargets};
use sheaf_numeric::linalg::SymmetricMatrix;
use sheaf_numeric::math;
use sheaf_numeric::simd::SimdLevel;

/// The ridge added to the diagonal, relative to its mean. Without it the Hessian is singular, because shifting all
/// classes equally does not change the loss.
const RIDGE: f64 = 1e-6;

/// The class index and weight (1 if absent) of each row, and the weight multiplier of each class.
#[derive(Clone, Copy)]
pub(super) struct ClassTargets<'a> {
    pub target: &'a [f64],
    pub weight: Option<&'a [f64]>,
    pub class_weights: &'a [f64],
}

/// Computes the Hessian sums over every `stride`-th chunk of rows.
///
/// Returns Σ weight and, for each pair of classes k ≤ l, Σ weight · p_k · ([k = l] − p_l) · t t' over the columns `[1,
/// t_1 … t_p]`, as an upper triangle in row-major order.
pub(super) fn compute_hessian_sums(
    simd_level: SimdLevel,
    design: &DesignMatrix<'_>,
    functions: &[LinearPredictor<'_>],
    affine: AffineTransform<'_>,
    classes: ClassTargets<'_>,
    stride: usize,
) -> (f64, Vec<f64>) {
    let triangle_len = (design.width + 1) * (design.width + 2) / 2;
    let mut sums = vec![0.0; functions.len() * (functions.len() + 1) / 2 * triangle_len];
    let (mut total_weight, zeros) = (0.0, vec![0.0; design.width]);
    for chunk_start in (0..design.rows).step_by(stride * CHUNK) {
        let rows = chunk_start..design.rows.min(chunk_start + CHUNK);
        let chunk = design.slice(rows.clone());
        let (probabilities, weights) = class_probabilities(simd_level, &chunk, functions, classes, rows.start);
        total_weight += weights.iter().sum::<f64>();
        let pairs = (0..functions.len()).flat_map(|k| (k..functions.len()).map(move |l| (k, l)));
        for ((k, l), sums) in pairs.zip(sums.chunks_exact_mut(triangle_len)) {
            let probability_factor = |p: f64| if k == l { 1.0 - p } else { p };
            let probability_pairs = probabilities[k].iter().zip(&probabilities[l]).zip(&weights);
            let weight: Vec<f64> = probability_pairs.map(|((p, q), w)| w * p * probability_factor(*q)).collect();
            let rows = RowTargets { target: &vec![0.0; chunk.rows], weight: Some(&weight), offset: None, class_weight: None };
            let linear = LinearPredictor { intercept: 0.0, shift: &zeros, weight: &zeros };
            // The second derivative of the squared loss is the row weight, so its kernel computes the weighted Gram
            // matrix.
            let block = kernels::second_order(simd_level, GlmLoss::Squared, &chunk, linear, affine, rows).hessian;
            let sign = if k == l { 1.0 } else { -1.0 };
            sums.iter_mut().zip(block).for_each(|(sum, x)| *sum += sign * x);
        }
    }
    (total_weight, sums)
}

/// Returns the probabilities of each class for a chunk of rows that starts at `first_row`, and the weights of those
/// rows.
fn class_probabilities(
    simd_level: SimdLevel,
    chunk: &DesignMatrix<'_>,
    functions: &[LinearPredictor<'_>],
    classes: ClassTargets<'_>,
    first_row: usize,
) -> (Vec<Vec<f64>>, Vec<f64>) {
    let mut margins = vec![vec![0.0; chunk.rows]; functions.len()];
    for (function, out) in functions.iter().zip(&mut margins) {
        kernels::margins(simd_level, chunk, *function, None, out);
    }
    // Apply the softmax in place. Subtracting the largest margin avoids overflow.
    for row in 0..chunk.rows {
        let max_margin = margins.iter().map(|margins| margins[row]).fold(f64::NEG_INFINITY, f64::max);
        margins.iter_mut().for_each(|margins| margins[row] = math::exp(margins[row] - max_margin));
        let sum: f64 = margins.iter().map(|margins| margins[row]).sum();
        margins.iter_mut().for_each(|margins| margins[row] /= sum);
    }
    let weight = |row: usize| classes.weight.map_or(1.0, |w| w[row]) * classes.class_weights[classes.target[row] as usize];
    (margins, (first_row..first_row + chunk.rows).map(weight).collect())
}

/// Assembles the Hessian of all coordinates, ordered by class, and adds `l2` to its diagonal. Each class has an
/// intercept coordinate if `has_intercept` is set.
pub(super) fn assemble_hessian(
    classes: usize,
    has_intercept: bool,
    l2: &[f64],
    (weight, sums): (f64, &[f64]),
) -> SymmetricMatrix {
    let coordinates_per_class = l2.len() / classes;
    // The blocks always include the intercept column, so skip it if the model has no intercept.
    let (columns, intercept_offset) = (coordinates_per_class + usize::from(!has_intercept), usize::from(!has_intercept));
    let blocks: Vec<SymmetricMatrix> =
        sums.chunks_exact(columns * (columns + 1) / 2).map(|packed| SymmetricMatrix::new(columns, packed.to_vec())).collect();
    // The blocks are stored for each class k and each class l ≥ k.
    let block = |k: usize, l: usize| &blocks[k * classes - k * (k + 1) / 2 + l];
    let value = |i: usize, j: usize| {
        block(i / coordinates_per_class, j / coordinates_per_class)
            .get(i % coordinates_per_class + intercept_offset, j % coordinates_per_class + intercept_offset)
            / weight
    };
    let mut hessian = SymmetricMatrix::new(
        l2.len(),
        (0..l2.len()).flat_map(|i| (i..l2.len()).map(move |j| (i, j))).map(|(i, j)| value(i, j)).collect(),
    );
    let mean = (0..l2.len()).map(|i| hessian.get(i, i)).sum::<f64>() / l2.len() as f64;
    l2.iter().enumerate().for_each(|(i, l2)| hessian.add_diagonal(i, l2 + RIDGE * mean));
    hessian
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};

    use super::*;

    /// Compares the Hessian with central differences of the gradient.
    #[test]
    fn hessian_matches_finite_differences_of_the_gradient() {
        let rows = 700;
        let value = |i: usize, j: usize| ((i * 7_919 + j * 104_729) % 1_009) as f64 / 500.0 - 1.0;
        let feature = |j: usize| EncodedFeature { name: j.to_string(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
        let schema =
            EncodedSchema { features: (0..2).map(feature).collect(), classes: ["a", "b", "c"].map(String::from).to_vec() };
        let columns = (0..2).map(|j| EncodedColumn::F64((0..rows).map(|i| value(i, j)).collect())).collect();
        let shard = EncodedShard { rows, bounds: [0, rows, rows, rows], columns, ..Default::default() };
        let design = DesignMatrix::new(&schema, &shard, 0..rows).unwrap();
        let target: Vec<f64> = (0..rows).map(|i| ((i * 31) % 3) as f64).collect();
        let weight: Vec<f64> = (0..rows).map(|i| 0.5 + (i % 5) as f64).collect();
        let factors = [1.0, 2.0, 0.5];
        let (simd_level, shift) = (SimdLevel::detect(), [0.0; 2]);
        let with_predictors = |point: &[f64; 9], visit: &mut dyn FnMut(&[LinearPredictor<'_>])| {
            let functions: Vec<LinearPredictor<'_>> = point
                .chunks(3)
                .map(|class_point| LinearPredictor { intercept: class_point[0], shift: &shift, weight: &class_point[1..] })
                .collect();
            visit(&functions);
        };
        let gradient = |point: &[f64; 9]| {
            let mut out = Vec::new();
            with_predictors(point, &mut |functions| {
                let result = kernels::softmax(simd_level, &design, functions, &target, Some(&weight), &factors, 1);
                let class_gradients = result.residuals.iter().zip(result.sums.chunks(2));
                out = class_gradients.flat_map(|(r, sums)| [*r, sums[0], sums[1]]).map(|x| x / result.weight).collect();
            });
            out
        };
        let point = [0.3, -0.4, 0.9, -0.2, 0.5, 0.1, 0.0, 0.7, -0.6];
        let affine = AffineTransform { shift: &shift, scale: &[1.0; 2] };
        let classes = ClassTargets { target: &target, weight: Some(&weight), class_weights: &factors };
        let mut result = None;
        with_predictors(&point, &mut |functions| {
            result = Some(compute_hessian_sums(simd_level, &design, functions, affine, classes, 1))
        });
        let (total, sums) = result.unwrap();
        let matrix = assemble_hessian(3, /* has_intercept */ true, &[0.0; 9], (total, &sums));
        for i in 0..9 {
            let perturbed = |delta: f64| std::array::from_fn(|j| point[j] + if i == j { delta } else { 0.0 });
            let (up, down) = (gradient(&perturbed(1e-5)), gradient(&perturbed(-1e-5)));
            for j in 0..9 {
                let expected = (up[j] - down[j]) / 2e-5;
                assert!((matrix.get(i, j) - expected).abs() < 1e-5, "{i} {j}: {} and {expected}", matrix.get(i, j));
            }
        }
    }
}
