//! Probability calibration (Platt scaling and isotonic regression) as ONNX nodes.

use sheaf_learn::decision::DecidedModel;
use sheaf_learn::decision::calibration::ProbabilityCalibration;
use sheaf_learn::model::Model;

use super::graph::{OnnxGraphBuilder, TensorName};
use super::proto::element;

/// Adds the nodes that calibrate `probability`. Returns it unchanged if the model has no calibration.
pub fn add_calibration(graph: &mut OnnxGraphBuilder, model: &Model, element_type: i32, probability: TensorName) -> TensorName {
    let Model::Decided(DecidedModel { calibration: Some(calibration), .. }) = model else { return probability };
    let one = graph.numbers("certain", element_type, &[], &[1.0]);
    match calibration {
        ProbabilityCalibration::Platt { slope, intercept } => {
            let gap = if element_type == element::DOUBLE { f64::EPSILON } else { f64::from(f32::EPSILON) / 2.0 };
            let [least, most, slope, intercept] =
                [("nearly_0", f64::EPSILON), ("nearly_1", 1.0 - gap), ("platt_slope", *slope), ("platt_intercept", *intercept)]
                    .map(|(name, value)| graph.numbers(name, element_type, &[], &[value]));
            let clipped = graph.node("Clip", &[&probability, &least, &most], Vec::new(), "clipped");
            let other = graph.node("Sub", &[&one, &clipped], Vec::new(), "other_clipped");
            let odds = graph.node("Div", &[&clipped, &other], Vec::new(), "odds");
            let before = graph.node("Log", &[&odds], Vec::new(), "log_odds");
            let scaled = graph.node("Mul", &[&before, &slope], Vec::new(), "scaled_log_odds");
            let after = graph.node("Add", &[&scaled, &intercept], Vec::new(), "calibrated_log_odds");
            graph.node("Sigmoid", &[&after], Vec::new(), "calibrated")
        }
        // Express the piecewise linear function as a sum of ramps. The first ramp ends below 0, so it adds a constant.
        ProbabilityCalibration::Isotonic(knots) => {
            let rising = knots.windows(2).filter(|pair| pair[1].1 > pair[0].1);
            let ramps = rising.map(|pair| [pair[0].0, (pair[1].0 - pair[0].0).max(1e-30), pair[1].1 - pair[0].1]);
            let ramps: Vec<[f64; 3]> = knots.first().map(|first| [-2.0, 1.0, first.1]).into_iter().chain(ramps).collect();
            let part = |at: usize| ramps.iter().map(|ramp| ramp[at]).collect::<Vec<_>>();
            let starts = graph.numbers("ramp_starts", element_type, &[1, ramps.len()], &part(0));
            let lengths = graph.numbers("ramp_lengths", element_type, &[1, ramps.len()], &part(1));
            let heights = graph.numbers("ramp_heights", element_type, &[ramps.len(), 1], &part(2));
            let zero = graph.numbers("impossible", element_type, &[], &[0.0]);
            let beyond = graph.node("Sub", &[&probability, &starts], Vec::new(), "beyond_starts");
            let shares = graph.node("Div", &[&beyond, &lengths], Vec::new(), "shares_of_ramps");
            let climbed = graph.node("Clip", &[&shares, &zero, &one], Vec::new(), "climbed");
            graph.node("MatMul", &[&climbed, &heights], Vec::new(), "calibrated")
        }
    }
}
