//! The JSON of the Open Inference Protocol (KServe's version 2): a tensor for each column, or one matrix.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, FieldRef};
use serde_json::{Value, json};
use sheaf_dataflow::types;
use sheaf_records::registry::Record;
use sheaf_score::columns::{Given, values};
use sheaf_score::model::{Entrance, Opened};

use crate::body::{of_columns, of_rows};
use crate::refusal::{Refusal, bad};

/// What a model takes and gives.
pub fn metadata(opened: &Opened, entrance: &Arc<Entrance>) -> Value {
    let described = |field: &FieldRef| {
        let shape = vec![-1; 1 + usize::from(field.data_type().is_nested())];
        json!({"name": field.name(), "datatype": datatype(field), "shape": shape, "parameters": {"type": types::name(field.data_type())}})
    };
    let (record, rows) = (&opened.record, if Arc::ptr_eq(entrance, &opened.prepared) { "prepared" } else { "table" });
    json!({
        "name": record.name.as_ref().unwrap_or(&record.job_id),
        "versions": Vec::from_iter(record.version.map(|version| version.to_string())),
        "platform": "sheaf",
        "inputs": entrance.needs.iter().map(described).collect::<Value>(),
        "outputs": entrance.gives().fields().iter().map(described).collect::<Value>(),
        "parameters": {"sha256": record.sha256, "rows": rows, "only_prepared": opened.only_prepared().unwrap_or_default()},
    })
}

fn datatype(field: &Field) -> String {
    match field.data_type() {
        DataType::Boolean => "BOOL".into(),
        DataType::Float32 => "FP32".into(),
        DataType::Float64 => "FP64".into(),
        DataType::List(item) => datatype(item),
        whole if whole.is_integer() => types::name(whole).to_uppercase(),
        _ => "BYTES".into(),
    }
}

struct Tensor {
    name: String,
    /// Values of a row.
    width: usize,
    /// Row after row.
    data: Vec<Value>,
}

impl Tensor {
    fn read(input: &mut Value) -> Result<Self, Refusal> {
        fn flatten(value: Value, into: &mut Vec<Value>) {
            match value {
                Value::Array(values) => values.into_iter().for_each(|value| flatten(value, into)),
                value => into.push(value),
            }
        }
        let name = input["name"].as_str().ok_or_else(|| bad("an input has no `name`"))?.to_owned();
        let mut data = Vec::new();
        flatten(input.get_mut("data").ok_or_else(|| bad(format!("input `{name}` has no `data`")))?.take(), &mut data);
        let shape: Vec<usize> = serde_json::from_value(input["shape"].clone()).unwrap_or_default();
        match shape[..] {
            [rows] if rows == data.len() => Ok(Self { name, width: 1, data }),
            [rows, width @ (1..)] if rows.checked_mul(width) == Some(data.len()) => Ok(Self { name, width, data }),
            _ => Err(bad(format!(
                "input `{name}` has {} values and the shape {}; write [ROWS] or [ROWS, COLUMNS]",
                data.len(),
                input["shape"]
            ))),
        }
    }
}

/// Takes the rows out of a request. The columns of one matrix are those that the model `needs`, in their order.
pub fn rows(asked: &mut Value, needs: &[FieldRef]) -> Result<Given, Refusal> {
    let inputs = asked.get_mut("inputs").and_then(Value::as_array_mut);
    let inputs = inputs.ok_or_else(|| bad("send `inputs`: a list of tensors with `name`, `shape`, `datatype` and `data`"))?;
    let tensors = inputs.iter_mut().map(Tensor::read).collect::<Result<Vec<_>, _>>()?;
    let field = |name: &String| needs.iter().find(|field| field.name() == name);
    if let [matrix] = &tensors[..]
        && field(&matrix.name).is_none()
    {
        return of_rows(
            needs.iter().map(|field| field.name().clone()).collect(),
            matrix.data.chunks(matrix.width).map(|row| Ok(row.to_vec())),
        );
    }
    of_columns(tensors.into_iter().map(|Tensor { name, width, data }| {
        let is_list = width > 1 || field(&name).is_some_and(|field| field.data_type().is_nested());
        (name, if is_list { data.chunks(width).map(Value::from).collect() } else { data })
    }))
}

/// The outputs that a request names, or all.
pub fn answer(record: &Record, asked: &Value, scored: &RecordBatch) -> Result<Value, Refusal> {
    let all: Vec<&str> = scored.schema_ref().fields().iter().map(|field| field.name().as_str()).collect();
    let named: Vec<&str> =
        asked["outputs"].as_array().into_iter().flatten().map(|output| output["name"].as_str().unwrap_or_default()).collect();
    if let Some(name) = named.iter().find(|name| !all.contains(name)) {
        return Err(bad(format!("there is no output `{name}`; the model has {}", all.join(", "))));
    }
    let mut outputs = Vec::new();
    for (field, column) in scored.schema_ref().fields().iter().zip(scored.columns()) {
        if named.is_empty() || named.contains(&field.name().as_str()) {
            let mut output = json!({"name": field.name(), "datatype": datatype(field), "shape": [scored.num_rows()]});
            output["data"] = values(column)?.into();
            outputs.push(output);
        }
    }
    outputs.sort_by_key(|output| named.iter().position(|name| output["name"] == *name));
    let mut answer = json!({
        "model_name": record.name.as_ref().unwrap_or(&record.job_id),
        "model_version": record.version.unwrap_or(0).to_string(),
        "id": asked["id"].as_str().unwrap_or_default(),
    });
    answer["outputs"] = outputs.into();
    Ok(answer)
}
