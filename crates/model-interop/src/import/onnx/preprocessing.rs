//! The preprocessing nodes of an ONNX graph: column selection, scalers, imputers and encoders.

use sheaf_table_spec::feature_type::canonical_float;

use super::attributes::{ConstantTensor, NodeAttributes};
use super::{SymbolicValue, unsupported_operator, width_mismatch};
use crate::import::ImportError;
use crate::import::features::{AffineScaling, ImportedFeature, PreprocessingStep};
use crate::import::memory_budget::MemoryBudget;
use crate::onnx::proto::NodeProto;

/// Applies a preprocessing node to its input columns.
pub fn apply_preprocessing(
    node: &NodeProto,
    attributes: &NodeAttributes<'_>,
    inputs: &[SymbolicValue],
    budget: &mut MemoryBudget,
) -> Result<SymbolicValue, ImportError> {
    let mut output_columns = Vec::new();
    let mut push = |column: ImportedFeature| {
        budget.reserve(1, column.estimate_bytes())?;
        output_columns.push(column);
        Ok::<(), ImportError>(())
    };
    let mut append_step_to_all = |columns: &[ImportedFeature], step: &dyn Fn(usize) -> PreprocessingStep| {
        columns.iter().enumerate().try_for_each(|(j, column)| push(column.clone().with_step(step(j))))
    };
    match (node.op_type.as_str(), inputs) {
        ("Concat" | "FeatureVectorizer", inputs) => {
            for input in inputs {
                let SymbolicValue::Columns(columns) = input else {
                    return Err(unsupported_operator(node, "concatenates columns with constants, which is not supported"));
                };
                columns.iter().cloned().try_for_each(&mut push)?;
            }
        }
        ("Gather" | "ArrayFeatureExtractor", [SymbolicValue::Columns(columns), SymbolicValue::Constant(indices)]) => {
            if node.op_type == "Gather" && attributes.int("axis", 0) == 0 {
                return Err(unsupported_operator(node, "selects rows instead of columns"));
            }
            for index in indices.numbers() {
                // Negative indices count from the end.
                let position = if *index < 0.0 { index + columns.len() as f64 } else { *index };
                let column = columns.get(position as usize).filter(|_| position >= 0.0);
                push(column.ok_or_else(|| width_mismatch(format!("a node selects column {index}"), columns.len()))?.clone())?;
            }
        }
        ("Scaler", [SymbolicValue::Columns(columns)]) => {
            let (shifts, scales) = (attributes.numbers("offset")?.0, attributes.numbers("scale")?.0);
            let (shifts, scales) = (broadcast(&shifts, columns.len())?, broadcast(&scales, columns.len())?);
            append_step_to_all(columns, &|j| {
                PreprocessingStep::Scale(AffineScaling {
                    shift: shifts[j],
                    factor: scales[j],
                    divides: false,
                    rounds_to_f32: true,
                })
            })?;
        }
        ("Imputer", [SymbolicValue::Columns(columns)]) => {
            // Without this attribute the operator replaces 0.
            if !attributes.float("replaced_value_float").is_some_and(f64::is_nan) {
                return Err(unsupported_operator(node, "replaces values other than NaN, which is not supported"));
            }
            let values = broadcast(&attributes.numbers("imputed_value_floats")?.0, columns.len())?;
            append_step_to_all(columns, &|j| PreprocessingStep::Fill(canonical_float(values[j])))?;
        }
        ("Mul" | "Add" | "Sub" | "Div", [SymbolicValue::Columns(columns), SymbolicValue::Constant(constant)]) => {
            let operands = broadcast(constant.numbers(), columns.len())?;
            let is_f32 = matches!(**constant, ConstantTensor::Numbers(_, _, true));
            append_step_to_all(columns, &|j| {
                let (shift, factor) = match node.op_type.as_str() {
                    "Add" => (-operands[j], 1.0),
                    "Sub" => (operands[j], 1.0),
                    _ => (0.0, operands[j]),
                };
                PreprocessingStep::Scale(AffineScaling { shift, factor, divides: node.op_type == "Div", rounds_to_f32: is_f32 })
            })?;
        }
        ("OneHotEncoder", [SymbolicValue::Columns(columns)]) => {
            let [column] = &columns[..] else { return Err(unsupported_operator(node, "encodes several columns at once")) };
            for name in attributes.labels("cats_strings", "cats_int64s") {
                let step = PreprocessingStep::Lookup {
                    numbers: vec![(name, 1.0)],
                    unseen: Some(0.0),
                    missing: Some(0.0),
                    strict: false,
                };
                push(column.clone().with_step(step))?;
            }
        }
        ("LabelEncoder", [SymbolicValue::Columns(columns)]) => {
            let table = read_label_encoder(node, attributes)?;
            append_step_to_all(columns, &|_| table.clone())?;
        }
        _ => return Err(unsupported_operator(node, "is not supported")),
    }
    Ok(SymbolicValue::Columns(output_columns.into()))
}

/// Converts a `LabelEncoder` node into a lookup table from categories to numbers.
fn read_label_encoder(node: &NodeProto, attributes: &NodeAttributes<'_>) -> Result<PreprocessingStep, ImportError> {
    let float_keys = attributes.numbers("keys_floats")?.0;
    let names = match attributes.labels("keys_strings", "keys_int64s") {
        names if names.is_empty() => float_keys.iter().copied().map(canonical_float).collect(),
        names => names,
    };
    let (codes, unseen) = match attributes.ints("values_int64s") {
        [] => (attributes.numbers("values_floats")?.0, attributes.float("default_float").unwrap_or(0.0)),
        codes => (codes.iter().map(|code| *code as f64).collect(), attributes.int("default_int64", -1) as f64),
    };
    if codes.len() != names.len() || names.is_empty() {
        return Err(unsupported_operator(node, "outputs strings, which is not supported"));
    }
    let non_nan = |number: f64| (!number.is_nan()).then_some(number);
    // A NaN key gives the code of missing values, and is not a category.
    let missing = float_keys.iter().zip(&codes).find(|(key, _)| key.is_nan()).and_then(|(_, code)| non_nan(*code));
    let is_number_key = |index: usize| !float_keys.get(index).is_some_and(|key| key.is_nan());
    let numbers =
        names.into_iter().zip(codes).enumerate().filter(|(index, _)| is_number_key(*index)).map(|(_, pair)| pair).collect();
    Ok(PreprocessingStep::Lookup { numbers, unseen: non_nan(unseen), missing, strict: false })
}

/// Expands a scalar to one value per column, or checks that there already is one value per column.
fn broadcast(numbers: &[f64], columns: usize) -> Result<Vec<f64>, ImportError> {
    match numbers {
        [scalar] => Ok(vec![*scalar; columns]),
        values if values.len() == columns => Ok(values.to_vec()),
        _ => Err(width_mismatch(format!("a node has {} parameters", numbers.len()), columns)),
    }
}
