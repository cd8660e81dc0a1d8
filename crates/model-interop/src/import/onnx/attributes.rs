//! Accessors for the constant tensors and node attributes of an ONNX graph.

use crate::onnx::proto::{AttributeProto, TensorProto, element};

use super::ImportError;

/// A tensor whose values are known.
#[derive(Debug, Clone, PartialEq)]
pub enum ConstantTensor {
    /// The values, the shape, and whether the element type is f32.
    Numbers(Vec<f64>, Vec<i64>, bool),
    /// A tensor of strings.
    Strings(Vec<String>),
}

impl ConstantTensor {
    /// Decodes the values of a tensor.
    pub fn from_proto(tensor: &TensorProto) -> Result<Self, ImportError> {
        let raw = tensor.raw_data.as_deref().unwrap_or_default();
        let numbers = match tensor.data_type {
            element::STRING => return Ok(ConstantTensor::Strings(decode_strings(&tensor.string_data))),
            element::FLOAT if !raw.is_empty() => decode_raw(raw, |bytes| f64::from(f32::from_le_bytes(bytes))),
            element::DOUBLE if !raw.is_empty() => decode_raw(raw, f64::from_le_bytes),
            element::INT64 if !raw.is_empty() => decode_raw(raw, |bytes| i64::from_le_bytes(bytes) as f64),
            element::INT32 if !raw.is_empty() => decode_raw(raw, |bytes| f64::from(i32::from_le_bytes(bytes))),
            element::FLOAT => tensor.float_data.iter().map(|x| f64::from(*x)).collect(),
            element::DOUBLE => tensor.double_data.clone(),
            element::INT64 => tensor.int64_data.iter().map(|x| *x as f64).collect(),
            // No supported operator reads the other element types.
            _ => Vec::new(),
        };
        Ok(ConstantTensor::Numbers(numbers, tensor.dims.clone(), tensor.data_type == element::FLOAT))
    }

    /// Returns the values of a numeric tensor, or an empty slice for a string tensor.
    pub fn numbers(&self) -> &[f64] {
        match self {
            ConstantTensor::Numbers(numbers, ..) => numbers,
            ConstantTensor::Strings(_) => &[],
        }
    }
}

/// Decodes the `raw_data` of a tensor, whose elements are `N` bytes each.
fn decode_raw<const N: usize>(raw: &[u8], read: impl Fn([u8; N]) -> f64) -> Vec<f64> {
    raw.as_chunks::<N>().0.iter().map(|bytes| read(*bytes)).collect()
}

fn decode_strings(byte_strings: &[Vec<u8>]) -> Vec<String> {
    byte_strings.iter().map(|text| String::from_utf8_lossy(text).into_owned()).collect()
}

/// The attributes of a node.
pub struct NodeAttributes<'a>(pub &'a [AttributeProto]);

impl NodeAttributes<'_> {
    fn find(&self, name: &str) -> Option<&AttributeProto> {
        self.0.iter().find(|attribute| attribute.name == name)
    }

    /// Returns an integer attribute, or `default` if it is missing.
    pub fn int(&self, name: &str, default: i64) -> i64 {
        self.find(name).and_then(|attribute| attribute.i).unwrap_or(default)
    }

    /// Returns a float attribute.
    pub fn float(&self, name: &str) -> Option<f64> {
        self.find(name)?.f.map(f64::from)
    }

    /// Returns a string attribute, or an empty string if it is missing.
    pub fn string(&self, name: &str) -> String {
        let bytes = self.find(name).and_then(|attribute| attribute.s.as_deref());
        String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned()
    }

    /// Returns an attribute that is a list of integers.
    pub fn ints(&self, name: &str) -> &[i64] {
        self.find(name).map_or(&[], |attribute| &attribute.ints)
    }

    /// Returns an attribute that is a list of floats, and whether they are f32.
    ///
    /// ONNX stores f64 values in a separate attribute with the suffix `_as_tensor`.
    pub fn numbers(&self, name: &str) -> Result<(Vec<f64>, bool), ImportError> {
        if let Some(tensor) = self.find(&format!("{name}_as_tensor")).and_then(|attribute| attribute.t.as_ref()) {
            return Ok((ConstantTensor::from_proto(tensor)?.numbers().to_vec(), tensor.data_type == element::FLOAT));
        }
        let floats = self.find(name).map_or(&[][..], |attribute| &attribute.floats);
        Ok((floats.iter().map(|x| f64::from(*x)).collect(), true))
    }

    /// Returns an attribute that is a list of strings.
    pub fn strings(&self, name: &str) -> Vec<String> {
        self.find(name).map_or_else(Vec::new, |attribute| decode_strings(&attribute.strings))
    }

    /// Returns class or category labels from a string attribute, or else from an integer attribute.
    pub fn labels(&self, string_attribute: &str, int_attribute: &str) -> Vec<String> {
        let strings = self.strings(string_attribute);
        if strings.is_empty() { self.ints(int_attribute).iter().map(i64::to_string).collect() } else { strings }
    }

    /// Returns the value of a `Constant` node.
    pub fn constant(&self) -> Result<ConstantTensor, ImportError> {
        match self.0 {
            [AttributeProto { t: Some(tensor), .. }] => ConstantTensor::from_proto(tensor),
            [attribute] if !attribute.strings.is_empty() => Ok(ConstantTensor::Strings(decode_strings(&attribute.strings))),
            [attribute] => {
                let scalar = attribute.f.map(f64::from).or(attribute.i.map(|i| i as f64));
                let elements = attribute.floats.iter().map(|x| f64::from(*x)).chain(attribute.ints.iter().map(|x| *x as f64));
                Ok(ConstantTensor::Numbers(
                    scalar.into_iter().chain(elements).collect(),
                    Vec::new(),
                    attribute.f.is_some() || !attribute.floats.is_empty(),
                ))
            }
            _ => Err(ImportError::corrupt("a constant has no value")),
        }
    }
}
