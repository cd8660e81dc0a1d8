//! The conformance cases of the learners that train the user's module. A linear model in Rust stands in for Python.

use std::sync::Arc;

use serde_json::{Value, json};
use sheaf_errors::UserCodeError;
use sheaf_learn::model::{FitResult, Model};
use sheaf_learn_core::blob::{SharedBlobStore, encode_f32, encode_u32};
use sheaf_learn_core::program::{ProgramSpec, run};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_model_spec::user_code::{UserCodeHost, UserCodeReply, UserCodeRequest, UserCodeScope};

use super::cases::{ConformanceCase, schema};
use super::cluster::{record, resume_from};
use super::recommenders::MemoryBlobStore;

/// Least squares on two features. The weights are two coefficients, an unused parameter, and a buffer that counts steps.
#[derive(Debug)]
pub struct LinearHost;

fn decode(bytes: &[u8]) -> Vec<f32> {
    bytes.as_chunks::<4>().0.iter().map(|word| f32::from_le_bytes(*word)).collect()
}

impl UserCodeHost for LinearHost {
    fn call(&self, _: &UserCodeScope, request: UserCodeRequest<'_>) -> Result<UserCodeReply, UserCodeError> {
        if request.label == "net:Broken" {
            return Err(UserCodeError::Failed("Traceback: net.py, line 3".into()));
        }
        let arguments: Value = serde_json::from_str(request.arguments.get()).unwrap();
        let weights = read_weights(&request, &arguments);
        let (features, targets) = (decode(request.payloads[1]), decode(request.payloads[3]));
        let scores: Vec<f32> = features.chunks(2).map(|x| weights[0] * x[0] + weights[1] * x[1]).collect();
        let (mut loss, mut gradient) = ([0.0_f32; 2], vec![0.0_f32; 2]);
        for ((x, score), row) in features.chunks(2).zip(&scores).zip(targets.chunks(2)) {
            let (residual, weight) = (score - row[0], row[1]);
            loss = [loss[0] + weight * residual * residual, loss[1] + weight];
            gradient.iter_mut().zip(x).for_each(|(sum, x)| *sum += 2.0 * weight * residual * x);
        }
        let rows = scores.len() as f32;
        let (result, payloads): (Value, Vec<Vec<u8>>) = match request.handler.trim_start_matches("network_handlers.") {
            "initialize" => {
                let layout = json!({
                    "parameters": [[2, false], [1, true]], "fingerprint": ["", ""], "has_optimizer": false,
                    "gradient": {"chunk_ends": [3, 4], "tables": [], "sparse": [], "bytes": 16},
                    "has_ragged_inputs": false, "output_columns": [],
                });
                (json!([layout, []]), vec![encode_f32([0.0; 2]), encode_f32([7.0]), encode_f32([0.0])])
            }
            "compute_gradients" => {
                let first = [encode_u32([1, 0, 2]), encode_f32(gradient)].concat();
                (json!(loss), vec![first, [encode_u32([1, 3, 1]), encode_f32([rows])].concat()])
            }
            "compute_dense_gradients" => (json!(loss), vec![encode_f32(gradient), Vec::new(), encode_f32([rows])]),
            "write_snapshot" => (Value::Null, call_back(&request, json!({"write_snapshot": 0}), vec![encode_f32(weights)])),
            "evaluate" => (json!(loss), Vec::new()),
            "export" => (Value::Null, vec![encode_f32(weights)]),
            "predict" => (Value::Null, vec![encode_f32(scores)]),
            other => panic!("unknown handler `{other}`"),
        };
        Ok(UserCodeReply { result: serde_json::value::to_raw_value(&result).unwrap(), payloads })
    }
}

fn call_back(request: &UserCodeRequest<'_>, message: Value, payloads: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    request.callback.unwrap().answer(&serde_json::value::to_raw_value(&message).unwrap(), payloads).unwrap()
}

/// Returns the weights of a call. Like a new subprocess, it replays the whole update log, with plain gradient descent.
fn read_weights(request: &UserCodeRequest<'_>, arguments: &Value) -> Vec<f32> {
    let read = |message: Value| call_back(request, message, Vec::new());
    let initial = vec![0.0, 0.0, 7.0, 0.0];
    let Some(mut step) = arguments["log"][0].as_u64() else {
        return read(json!({"read_weights": 0})).first().map_or(initial, |bytes| decode(bytes));
    };
    let mut weights = if step == 0 { initial } else { decode(&read(json!({"read_snapshot": 0}))[0]) };
    while step < arguments["log"][1].as_u64().unwrap() {
        for update in read(json!({"read_updates": step})).chunks(3) {
            let settings: Value = serde_json::from_slice(&update[0]).unwrap();
            let number = |name: &str| settings[name].as_f64().unwrap() as f32;
            for (weight, sum) in weights.iter_mut().zip(decode(&update[1][12..])) {
                *weight -= number("learning_rate") * sum / number("weight");
            }
            weights[3] += decode(&update[2][12..])[0] / number("rows");
            step += 1;
        }
    }
    weights
}

fn create_spec(name: &str, mut params: Value) -> ProgramSpec {
    (params["task"], params["module"]) = (json!("regression"), json!("net:Net"));
    ProgramSpec {
        name: name.into(),
        params,
        schema: EncodedSchema { features: schema().features[..2].to_vec(), classes: Vec::new() },
    }
}

pub fn list_cases() -> [ConformanceCase; 2] {
    [
        create_spec("torch", json!({"epochs": 3, "batch_size": 700, "learning_rate": 0.05, "early_stopping": {"rounds": 1}})),
        create_spec("keras", json!({"epochs": 2, "batch_size": 210, "block": 20, "local_steps": 2, "replicas": 7})),
    ]
    .map(|spec| ConformanceCase::Module(spec, Arc::default()))
}

fn train_weights(params: Value) -> Vec<f32> {
    let spec = create_spec("torch", params);
    let memory = Arc::<MemoryBlobStore>::default();
    let case = ConformanceCase::Module(spec, Arc::clone(&memory));
    let fitted: FitResult = serde_json::from_value(run(case.build().as_ref(), &case.shards(700)).unwrap()).unwrap();
    let Model::Module(module) = fitted.model else { panic!("not a module") };
    let store: SharedBlobStore = memory;
    decode((*store.read_model_part(&module.weights).unwrap()).as_ref())
}

#[test]
fn the_step_after_the_warm_up_has_the_full_rate() {
    // The first step has a rate of 0, and each batch has all rows.
    let warmed = train_weights(json!({"max_steps": 2, "warmup_steps": 1, "schedule": "linear", "batch_size": 5_000}));
    let plain = train_weights(json!({"max_steps": 1, "schedule": "constant", "batch_size": 5_000}));
    assert_eq!([warmed[3], plain[3]], [2.0, 1.0]);
    assert!((warmed[0] / plain[0] - 1.0).abs() < 1e-4, "{warmed:?} {plain:?}");
}

#[test]
fn a_checkpoint_resumes_after_the_blobs_before_it_are_removed() {
    let memory = Arc::<MemoryBlobStore>::default();
    let params = json!({"epochs": 5, "batch_size": 5_000, "learning_rate": 0.01, "early_stopping": {"rounds": 5}});
    let case = ConformanceCase::Module(create_spec("torch", params), Arc::clone(&memory));
    let shards = case.shards(700);
    let mut recorded = record(&case, &shards);
    let mut locals = std::mem::take(&mut recorded.locals);
    let count_snapshots = || memory.list_names().iter().filter(|name| name.contains("snapshot")).count();
    assert!(count_snapshots() > 1);
    for state in &recorded.states {
        case.build().remove_expired_blobs(state).unwrap();
        let (result, newer) = resume_from(&case, &shards, state, &recorded, locals);
        assert_eq!(result, recorded.result);
        locals = newer;
    }
    assert_eq!(count_snapshots(), 1);
}

#[test]
fn a_module_recovers_known_coefficients_and_reports_scoring_errors() {
    let params = json!({"epochs": 80, "batch_size": 5_000, "optimizer": "sgd", "momentum": 0, "learning_rate": 0.1});
    let (spec, memory) = (create_spec("torch", params), Arc::<MemoryBlobStore>::default());
    let case = ConformanceCase::Module(spec.clone(), Arc::clone(&memory));
    let store: SharedBlobStore = memory;
    let mut shards = case.shards(700);
    for shard in &mut shards {
        // The schema shifts the second feature by 0.5, and scales it by 2.
        let value = |column: usize, row: usize| shard.columns[column].number(row).unwrap();
        let target: Vec<f64> = (0..shard.rows).map(|row| 3.0 * value(0, row) - (value(1, row) - 0.5) * 2.0).collect();
        (shard.target, shard.offset) = (Some(target.into()), None);
    }
    let fitted: FitResult = serde_json::from_value(run(case.build().as_ref(), &shards).unwrap()).unwrap();
    fitted.model.kind().attach_blob_store(&store);
    let predictions = fitted.model.create_scorer(&spec.schema).try_predict(&shards[0], 5..700).unwrap();
    assert_eq!(predictions.len(), 695);
    assert!(predictions.iter().zip(&shards[0].target.as_ref().unwrap()[5..]).all(|(a, b)| (a - b).abs() < 1e-4));

    let Model::Module(mut module) = fitted.model else { panic!("not a module") };
    let weights = decode((*store.read_model_part(&module.weights).unwrap()).as_ref());
    assert_eq!(weights[2..], [7.0, 80.0], "each epoch must log one update");

    module.definition.module = "net:Broken".into();
    let error = Model::Module(module).create_scorer(&spec.schema).try_predict(&shards[0], 0..1).unwrap_err();
    assert_eq!(error.to_string(), "Traceback: net.py, line 3");
}
