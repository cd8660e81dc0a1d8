//! A builder for ONNX graphs. Nodes are appended in topological order, and values are referenced by name.

use super::proto::{
    AttributeProto, DimensionProto, DimensionSize, GraphProto, NodeProto, ShapeProto, TensorProto, TensorTypeProto, TypeProto,
    ValueInfoProto, attribute, element,
};

/// The name of the batch dimension.
const BATCH_DIMENSION: &str = "rows";
/// The domain of the classical machine learning operators.
pub const ML_DOMAIN: &str = "ai.onnx.ml";

/// The name of a value in the graph.
pub type TensorName = String;

/// An ONNX graph under construction.
#[derive(Debug, Default)]
pub struct OnnxGraphBuilder {
    proto: GraphProto,
}

impl OnnxGraphBuilder {
    /// Returns the finished graph as a protobuf message.
    pub fn finish(mut self, name: &str) -> GraphProto {
        self.proto.name = name.to_owned();
        self.proto
    }

    /// Declares an input with `columns` values per row.
    pub fn input(&mut self, name: &str, element_type: i32, columns: usize, doc: &str) -> TensorName {
        self.proto.input.push(value_info(name, element_type, Some(columns), doc));
        name.to_owned()
    }

    /// Declares the value `name` as an output. If `columns` is `None`, it is one-dimensional, with one value per row.
    pub fn output(&mut self, name: &str, element_type: i32, columns: Option<usize>, doc: &str) {
        self.proto.output.push(value_info(name, element_type, columns, doc));
    }

    /// Adds a node with a single output called `name`.
    pub fn node(&mut self, op: &str, inputs: &[&TensorName], attributes: Vec<AttributeProto>, name: &str) -> TensorName {
        self.push_node(op, "", inputs, attributes, name)
    }

    /// Adds a node from the `ai.onnx.ml` domain.
    pub fn ml_node(&mut self, op: &str, inputs: &[&TensorName], attributes: Vec<AttributeProto>, name: &str) -> TensorName {
        self.push_node(op, ML_DOMAIN, inputs, attributes, name)
    }

    fn push_node(
        &mut self,
        op: &str,
        domain: &str,
        inputs: &[&TensorName],
        attribute: Vec<AttributeProto>,
        name: &str,
    ) -> TensorName {
        self.proto.node.push(NodeProto {
            input: inputs.iter().map(|input| (*input).clone()).collect(),
            output: vec![name.to_owned()],
            name: format!("{name}_node"),
            op_type: op.to_owned(),
            attribute,
            domain: domain.to_owned(),
        });
        name.to_owned()
    }

    fn constant(&mut self, name: &str, tensor: TensorProto) -> TensorName {
        self.proto.initializer.push(TensorProto { name: name.to_owned(), ..tensor });
        name.to_owned()
    }

    /// Adds a constant tensor of f32 or f64 values.
    pub fn float_constant(&mut self, name: &str, element_type: i32, dims: &[usize], values: &[f64]) -> TensorName {
        let mut tensor = TensorProto { dims: to_i64_dims(dims), data_type: element_type, ..TensorProto::default() };
        match element_type {
            element::DOUBLE => tensor.double_data = values.to_vec(),
            _ => tensor.float_data = values.iter().map(|&x| x as f32).collect(),
        }
        self.constant(name, tensor)
    }

    /// Adds a constant tensor of integers.
    pub fn integer_constant(&mut self, name: &str, dims: &[usize], values: Vec<i64>) -> TensorName {
        let tensor =
            TensorProto { dims: to_i64_dims(dims), data_type: element::INT64, int64_data: values, ..TensorProto::default() };
        self.constant(name, tensor)
    }

    /// Adds a constant tensor of strings.
    pub fn string_constant(&mut self, name: &str, values: &[String]) -> TensorName {
        let string_data = values.iter().map(|text| text.clone().into_bytes()).collect();
        let tensor =
            TensorProto { dims: to_i64_dims(&[values.len()]), data_type: element::STRING, string_data, ..TensorProto::default() };
        self.constant(name, tensor)
    }

    /// Adds the nodes that convert a categorical column of `features` to an index from 0 to `category_count`.
    ///
    /// Missing values and invalid codes map to the index `category_count`. A second call for a column reuses the nodes.
    pub fn category_index(
        &mut self,
        features: &TensorName,
        element_type: i32,
        column: usize,
        category_count: usize,
    ) -> TensorName {
        let name = format!("index_{column}");
        if self.proto.node.iter().any(|node| node.output.contains(&name)) {
            return name;
        }
        let column_index = self.integer_constant(&format!("column_{column}"), &[1], vec![column as i64]);
        let raw = self.node("Gather", &[features, &column_index], vec![int("axis", 1)], &format!("raw_{column}"));
        let zero = self.float_constant(&format!("zero_{column}"), element_type, &[1], &[0.0]);
        let end = self.float_constant(&format!("end_{column}"), element_type, &[1], &[category_count as f64]);
        let is_non_negative = self.node("GreaterOrEqual", &[&raw, &zero], Vec::new(), &format!("from_{column}"));
        let is_below_end = self.node("Less", &[&raw, &end], Vec::new(), &format!("below_{column}"));
        let is_valid_code = self.node("And", &[&is_non_negative, &is_below_end], Vec::new(), &format!("known_{column}"));
        let code = self.node("Where", &[&is_valid_code, &raw, &end], Vec::new(), &format!("code_{column}"));
        self.node("Cast", &[&code], vec![int("to", i64::from(element::INT64))], &name)
    }
}

fn to_i64_dims(dims: &[usize]) -> Vec<i64> {
    dims.iter().map(|&d| d as i64).collect()
}

/// Declares a tensor of shape `[rows, columns]`, or `[rows]` if `columns` is `None`.
fn value_info(name: &str, element_type: i32, columns: Option<usize>, doc: &str) -> ValueInfoProto {
    let rows = DimensionProto { size: Some(DimensionSize::Name(BATCH_DIMENSION.to_owned())) };
    let columns = columns.map(|c| DimensionProto { size: Some(DimensionSize::Value(c as i64)) });
    let shape = ShapeProto { dim: std::iter::once(rows).chain(columns).collect() };
    let tensor = TensorTypeProto { elem_type: element_type, shape: Some(shape) };
    ValueInfoProto { name: name.to_owned(), r#type: Some(TypeProto { tensor_type: Some(tensor) }), doc_string: doc.to_owned() }
}

/// Creates an integer attribute.
pub fn int(name: &str, i: i64) -> AttributeProto {
    AttributeProto { name: name.to_owned(), i: Some(i), r#type: attribute::INT, ..AttributeProto::default() }
}

/// Creates a string attribute.
pub fn string(name: &str, s: &str) -> AttributeProto {
    let s = Some(s.as_bytes().to_vec());
    AttributeProto { name: name.to_owned(), s, r#type: attribute::STRING, ..AttributeProto::default() }
}

/// Creates an attribute that is a list of integers.
pub fn ints(name: &str, ints: Vec<i64>) -> AttributeProto {
    AttributeProto { name: name.to_owned(), ints, r#type: attribute::INTS, ..AttributeProto::default() }
}

/// Creates an attribute that is a list of floats.
pub fn floats(name: &str, floats: Vec<f32>) -> AttributeProto {
    AttributeProto { name: name.to_owned(), floats, r#type: attribute::FLOATS, ..AttributeProto::default() }
}

/// Creates an attribute that is a list of strings.
pub fn strings(name: &str, texts: Vec<&str>) -> AttributeProto {
    let strings = texts.into_iter().map(|t| t.as_bytes().to_vec()).collect();
    AttributeProto { name: name.to_owned(), strings, r#type: attribute::STRINGS, ..AttributeProto::default() }
}
