//! Fits a learner on a small table in one process, for comparison with other libraries.
//!
//! Run `cargo run --release -p sheaf-learn --features tools --example trees_table -- FILE`. The first line of the file
//! is a JSON object with `algorithm`, `params`, `train` (the number of leading rows to train on), `columns` (for each
//! column a list of categories, or null if it is numeric) and `classes`. Each further line is a row: the numbers or
//! category indices (`nan` if missing), then the target. Predictions for the remaining rows go to stdout, one line per
//! row. Warnings and the training time go to stderr.

#![expect(clippy::disallowed_methods, reason = "a bench reads the clock and a file")]

use std::io::Write;

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::model::Model;
use sheaf_learn::registry;
use sheaf_learn_core::program::{ProgramSpec, run};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};

#[derive(Deserialize)]
struct FileHeader {
    algorithm: String,
    params: Value,
    train: usize,
    columns: Vec<Option<Vec<String>>>,
    classes: Vec<String>,
}

fn column(values: Vec<f64>, is_numeric: bool) -> EncodedColumn {
    match is_numeric {
        false => EncodedColumn::Code(values.iter().map(|&x| if x.is_nan() { u32::MAX } else { x as u32 }).collect()),
        true if values.iter().all(|&x| x.is_nan() || f64::from(x as f32) == x) => {
            EncodedColumn::F32(values.iter().map(|&x| x as f32).collect())
        }
        true => EncodedColumn::F64(values.into()),
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = std::env::args().nth(1).ok_or("missing argument: FILE")?;
    let text = std::fs::read_to_string(path)?;
    let (head, lines) = text.split_once('\n').ok_or("the first line of the file must be a JSON header")?;
    let head: FileHeader = serde_json::from_str(head)?;
    let mut values = vec![Vec::new(); head.columns.len() + 1];
    for line in lines.lines() {
        for (column, cell) in values.iter_mut().zip(line.split(',')) {
            column.push(cell.parse::<f64>()?);
        }
    }
    let target = values.pop().unwrap_or_default();
    let rows = target.len();
    let kind = |names: &Option<Vec<String>>| match names {
        Some(names) => FeatureKind::Categorical { names: names.clone() },
        None => FeatureKind::Numeric { shift: 0.0, scale: 1.0 },
    };
    let features = head.columns.iter().enumerate().map(|(j, names)| EncodedFeature { name: format!("x{j}"), kind: kind(names) });
    let schema = EncodedSchema { features: features.collect(), classes: head.classes };
    let shard = EncodedShard {
        rows,
        bounds: [0, head.train, head.train, rows],
        target: Some(target.into()),
        columns: values.into_iter().zip(&head.columns).map(|(values, names)| column(values, names.is_none())).collect(),
        ..Default::default()
    };
    let spec = ProgramSpec { name: head.algorithm, params: head.params, schema: schema.clone() };
    let start = std::time::Instant::now();
    let result = run(registry::build(&spec)?.as_ref(), std::slice::from_ref(&shard))?;
    eprintln!("seconds {:.4}", start.elapsed().as_secs_f64());
    for warning in result["warnings"].as_array().into_iter().flatten() {
        eprintln!("warning {warning}");
    }
    let model: Model = serde_json::from_value(result["model"].clone())?;
    let predictions = model.predict(&schema, &shard, head.train..rows);
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    for row in predictions.chunks(model.output_count(&schema)) {
        let cells: Vec<String> = row.iter().map(f64::to_string).collect();
        writeln!(out, "{}", cells.join(","))?;
    }
    Ok(out.flush()?)
}
