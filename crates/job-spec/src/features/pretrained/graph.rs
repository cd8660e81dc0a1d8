//! ONNX graph outlines: reads the names and shapes of a model's tensors from its Protocol Buffers encoding, and skips
//! the weights. The field numbers are those of `onnx.proto`.

use std::collections::BTreeSet;

/// The name and shape of a tensor.
#[derive(Debug, Clone)]
pub(super) struct TensorOutline {
    pub name: String,
    /// The size of each axis that has a fixed size. It is empty if the rank is not declared.
    pub shape: Vec<Option<u32>>,
}

impl TensorOutline {
    pub fn axis(&self, index: usize) -> Option<u32> {
        *self.shape.get(index)?
    }

    pub fn last_axis(&self) -> Option<u32> {
        *self.shape.last()?
    }
}

struct GraphNode {
    operator: String,
    inputs: Vec<String>,
    outputs: Vec<String>,
    /// The `transB` attribute of a `Gemm`.
    transposes_weights: bool,
}

/// The structure of a graph, which has at least one input and one output.
pub(super) struct GraphOutline {
    pub inputs: Vec<TensorOutline>,
    pub outputs: Vec<TensorOutline>,
    /// The files that hold weights, relative to the graph's file.
    pub external_files: BTreeSet<String>,
    intermediates: Vec<TensorOutline>,
    weights: Vec<TensorOutline>,
    nodes: Vec<GraphNode>,
}

impl GraphOutline {
    /// Parses a `ModelProto`. Returns `None` if it is malformed.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let graph = Message::parse(bytes)?.child(/* graph */ 7)?;
        let (mut weights, mut external_files) = (Vec::new(), BTreeSet::new());
        for tensor in graph.children(/* initializer */ 5)? {
            let shape = tensor.integers(/* dims */ 1)?.into_iter().map(to_size).collect();
            weights.push(TensorOutline { name: tensor.string(8), shape });
            let entries = tensor.children(/* external_data */ 13)?;
            external_files.extend(entries.iter().filter(|entry| entry.string(1) == "location").map(|entry| entry.string(2)));
        }
        let read_values = |field: u64| graph.children(field)?.iter().map(parse_value_info).collect::<Option<Vec<_>>>();
        let (mut inputs, outputs, intermediates) = (read_values(11)?, read_values(12)?, read_values(13)?);
        // Old models also list their weights as inputs.
        inputs.retain(|input| weights.iter().all(|weight| weight.name != input.name));
        let nodes = graph.children(1)?.iter().map(parse_node).collect::<Option<_>>()?;
        let is_complete = !inputs.is_empty() && !outputs.is_empty();
        is_complete.then_some(Self { inputs, outputs, external_files, intermediates, weights, nodes })
    }

    /// Returns an output or an intermediate tensor.
    pub fn find_tensor(&self, name: &str) -> Option<TensorOutline> {
        let declared = self.outputs.iter().chain(&self.intermediates).find(|tensor| tensor.name == name).cloned();
        declared.or_else(|| self.find_producer(name).map(|_| TensorOutline { name: name.to_owned(), shape: Vec::new() }))
    }

    /// Returns the input of the linear layer that computes `output`, if there is one. A softmax may follow the layer.
    pub fn find_classifier_input(&self, output: &str) -> Option<TensorOutline> {
        let mut node = self.find_producer(output)?;
        for operator in ["Identity", "Softmax", "Add"] {
            if node.operator == operator {
                node = node.inputs.iter().find_map(|input| self.find_producer(input))?;
            }
        }
        let ("Gemm" | "MatMul", [features, weights, ..]) = (node.operator.as_str(), node.inputs.as_slice()) else { return None };
        let length = self.weights.iter().find(|tensor| tensor.name == *weights)?.axis(usize::from(node.transposes_weights));
        Some(TensorOutline { name: features.clone(), shape: vec![None, length] })
    }

    fn find_producer(&self, name: &str) -> Option<&GraphNode> {
        self.nodes.iter().find(|node| node.outputs.iter().any(|output| output == name))
    }
}

fn to_size(value: u64) -> Option<u32> {
    u32::try_from(value).ok().filter(|size| *size > 0)
}

fn parse_value_info(value: &Message<'_>) -> Option<TensorOutline> {
    // The path is `type.tensor_type.shape.dim`.
    let axes = value.child(2)?.child(1)?.child(2)?.children(1)?;
    let shape = axes.iter().map(|axis| to_size(axis.integers(/* dim_value */ 1)?.pop()?)).collect();
    Some(TensorOutline { name: value.string(1), shape })
}

fn parse_node(node: &Message<'_>) -> Option<GraphNode> {
    let attributes = node.children(5)?;
    let transposes_weights = attributes.iter().any(|item| item.string(1) == "transB" && item.integers(3) == Some(vec![1]));
    Some(GraphNode { operator: node.string(4), inputs: node.strings(1), outputs: node.strings(2), transposes_weights })
}

/// The number and the encoded value of each field of a message.
struct Message<'a>(Vec<(u64, &'a [u8])>);

impl<'a> Message<'a> {
    fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let mut fields = Vec::new();
        while !bytes.is_empty() {
            let tag = read_varint(&mut bytes)?;
            // The low bits are the wire type.
            let length = match tag & 7 {
                0 => bytes.iter().position(|byte| *byte < 0x80)? + 1,
                1 => 8,
                2 => usize::try_from(read_varint(&mut bytes)?).ok()?,
                5 => 4,
                _ => return None,
            };
            let (value, rest) = bytes.split_at_checked(length)?;
            fields.push((tag >> 3, value));
            bytes = rest;
        }
        Some(Self(fields))
    }

    fn values(&self, field: u64) -> Vec<&'a [u8]> {
        self.0.iter().filter(|(number, _)| *number == field).map(|(_, value)| *value).collect()
    }

    /// Returns a nested message, which is empty if the field is absent.
    fn child(&self, field: u64) -> Option<Self> {
        Self::parse(self.values(field).pop().unwrap_or_default())
    }

    fn children(&self, field: u64) -> Option<Vec<Self>> {
        self.values(field).into_iter().map(Self::parse).collect()
    }

    fn strings(&self, field: u64) -> Vec<String> {
        self.values(field).into_iter().map(|value| String::from_utf8_lossy(value).into_owned()).collect()
    }

    fn string(&self, field: u64) -> String {
        self.strings(field).pop().unwrap_or_default()
    }

    /// Returns the values of an integer field, whether or not they are packed.
    fn integers(&self, field: u64) -> Option<Vec<u64>> {
        let mut integers = Vec::new();
        for mut bytes in self.values(field) {
            while !bytes.is_empty() {
                integers.push(read_varint(&mut bytes)?);
            }
        }
        Some(integers)
    }
}

fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    let value = bytes[..length].iter().rev().fold(0_u64, |value, byte| (value << 7) | u64::from(byte & 0x7f));
    *bytes = &bytes[length..];
    Some(value)
}
