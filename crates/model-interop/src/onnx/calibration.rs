//! Probability calibration (Platt scaling and isotonic regression) as ONNX nodes.
//!
//! The string arguments below only name tensors in the exported file. Changing them changes the exported bytes.

use sheaf_learn::decision::DecidedModel;
use sheaf_learn::decision::calibration::ProbabilityCalibration;
use sheaf_learn::model::Model;

use super::graph::{OnnxGraphBuilder, TensorName};
use super::proto::element;

/// Adds the nodes that calibrate `probability`. Returns it unchanged if the model has no calibration.
pub fn add_calibration(graph: &mut OnnxGraphBuilder, model: &Model, element_type: i32, probability: TensorName) -> TensorName {
    let Model::Decided(DecidedModel { calibration: Some(calibration), .. }) = model else { return probability };
    let one = graph.float_constant("calibration_one", element_type, &[], &[1.0]);
    match calibration {
        ProbabilityCalibration::Platt { slope, intercept } => {
            // Clip the probability away from 0 and 1, so that its log-odds are finite.
            let gap = if element_type == element::DOUBLE { f64::EPSILON } else { f64::from(f32::EPSILON) / 2.0 };
            let [min_probability, max_probability, slope, intercept] =
                [("nearly_0", f64::EPSILON), ("nearly_1", 1.0 - gap), ("platt_slope", *slope), ("platt_intercept", *intercept)]
                    .map(|(name, value)| graph.float_constant(name, element_type, &[], &[value]));
            let clipped = graph.node("Clip", &[&probability, &min_probability, &max_probability], Vec::new(), "clipped");
            let complement = graph.node("Sub", &[&one, &clipped], Vec::new(), "other_clipped");
            let odds = graph.node("Div", &[&clipped, &complement], Vec::new(), "odds");
            let log_odds = graph.node("Log", &[&odds], Vec::new(), "log_odds");
            let scaled = graph.node("Mul", &[&log_odds, &slope], Vec::new(), "scaled_log_odds");
            let calibrated_log_odds = graph.node("Add", &[&scaled, &intercept], Vec::new(), "calibrated_log_odds");
            graph.node("Sigmoid", &[&calibrated_log_odds], Vec::new(), "calibrated")
        }
        // Express the piecewise linear function as a sum of ramps. The first ramp ends below 0, so it adds a constant.
        ProbabilityCalibration::Isotonic(knots) => {
            // Each knot is `(uncalibrated, calibrated)`.
            let rising_segments = knots.windows(2).filter(|pair| pair[1].1 > pair[0].1);
            // Each ramp is `[start, length, height]`. The minimum length prevents a division by zero.
            let ramps = rising_segments.map(|pair| [pair[0].0, (pair[1].0 - pair[0].0).max(1e-30), pair[1].1 - pair[0].1]);
            let ramps: Vec<[f64; 3]> = knots.first().map(|first| [-2.0, 1.0, first.1]).into_iter().chain(ramps).collect();
            let ramp_column = |index: usize| ramps.iter().map(|ramp| ramp[index]).collect::<Vec<_>>();
            let starts = graph.float_constant("ramp_starts", element_type, &[1, ramps.len()], &ramp_column(0));
            let lengths = graph.float_constant("ramp_lengths", element_type, &[1, ramps.len()], &ramp_column(1));
            let heights = graph.float_constant("ramp_heights", element_type, &[ramps.len(), 1], &ramp_column(2));
            let zero = graph.float_constant("calibration_zero", element_type, &[], &[0.0]);
            let distances = graph.node("Sub", &[&probability, &starts], Vec::new(), "ramp_offsets");
            let fractions = graph.node("Div", &[&distances, &lengths], Vec::new(), "ramp_fractions");
            let clipped_fractions = graph.node("Clip", &[&fractions, &zero, &one], Vec::new(), "clipped_ramp_fractions");
            graph.node("MatMul", &[&clipped_fractions, &heights], Vec::new(), "calibrated")
        }
    }
}
