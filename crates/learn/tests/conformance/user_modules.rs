//! The conformance cases of the learners that train the user's module. A linear model in Rust stands in for Python.

use std::sync::Arc;

use serde_json::{Value, json};
use sheaf_errors::UserCodeError;
use sheaf_learn::model::{FitResult, Model};
use sheaf_learn_core::blob::SharedBlobStore;
use sheaf_learn_core::program::{ProgramSpec, run};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_model_spec::user_code::{UserCodeHost, UserCodeReply, UserCodeRequest, UserCodeScope};

use super::cases::{ConformanceCase, schema};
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
        let weights = request.shared_payload.map_or_else(|| vec![0.0; 4], |(_, bytes)| decode(bytes));
        if request.handler.ends_with("optimize") {
            return Ok(step_with_momentum(&request, &weights));
        }
        let (features, targets) = (decode(request.payloads[1]), decode(request.payloads[3]));
        let scores: Vec<f32> = features.chunks(2).map(|x| weights[0] * x[0] + weights[1] * x[1]).collect();
        let (mut loss, mut gradient) = ([0.0_f32; 2], vec![0.0_f32; 2]);
        for ((x, score), row) in features.chunks(2).zip(&scores).zip(targets.chunks(2)) {
            let (residual, weight) = (score - row[0], row[1]);
            loss = [loss[0] + weight * residual * residual, loss[1] + weight];
            gradient.iter_mut().zip(x).for_each(|(sum, x)| *sum += 2.0 * weight * residual * x);
        }
        let (result, vectors): (Value, Vec<Vec<f32>>) = match request.handler.trim_start_matches("network_handlers.") {
            "initialize" => {
                let layout = json!({"parameters": [[2, false], [1, true]], "fingerprint": ["", ""], "has_optimizer": request.label == "net:OwnOptimizer"});
                (json!([layout, []]), vec![vec![0.0; 2], vec![7.0], vec![0.0]])
            }
            "compute_gradients" => (json!(loss), vec![gradient, Vec::new(), vec![scores.len() as f32]]),
            "evaluate" => (json!(loss), Vec::new()),
            "export" => (Value::Null, vec![weights]),
            "predict" => (Value::Null, vec![scores]),
            other => panic!("unknown handler `{other}`"),
        };
        Ok(create_reply(&result, vectors))
    }
}

fn create_reply(result: &Value, vectors: Vec<Vec<f32>>) -> UserCodeReply {
    let payloads = vectors.into_iter().map(|vector| vector.into_iter().flat_map(f32::to_le_bytes).collect()).collect();
    UserCodeReply { result: serde_json::value::to_raw_value(result).unwrap(), payloads }
}

/// Stands in for the module's own optimizer, whose state is the velocity.
fn step_with_momentum(request: &UserCodeRequest<'_>, weights: &[f32]) -> UserCodeReply {
    let arguments: Value = serde_json::from_str(request.arguments.get()).unwrap();
    let weight = arguments["gradient_scaling"][0].as_f64().unwrap() as f32;
    let previous = decode(request.payloads[1]).into_iter().chain([0.0; 2]);
    let velocity: Vec<f32> =
        decode(request.payloads[2]).iter().zip(previous).map(|(sum, old)| 0.5 * old + sum / weight).collect();
    let coefficients = weights.iter().zip(&velocity).map(|(value, change)| value - 0.1 * change).collect();
    create_reply(&Value::Null, vec![velocity, coefficients, vec![weights[2]], vec![weights[3]]])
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
        create_spec("torch", json!({"epochs": 3, "batch_size": 700, "learning_rate": 0.3, "early_stopping": {"rounds": 1}})),
        create_spec("keras", json!({"epochs": 2, "batch_size": 210, "block": 20, "local_steps": 2, "replicas": 7})),
    ]
    .map(|spec| ConformanceCase::Module(spec, Arc::default()))
}

fn train_weights(module: &str, params: Value) -> Vec<f32> {
    let mut spec = create_spec("torch", params);
    spec.params["module"] = json!(module);
    let memory = Arc::<MemoryBlobStore>::default();
    let case = ConformanceCase::Module(spec, Arc::clone(&memory));
    let fitted: FitResult = serde_json::from_value(run(case.build().as_ref(), &case.shards(700)).unwrap()).unwrap();
    let Model::Module(module) = fitted.model else { panic!("not a module") };
    let store: SharedBlobStore = memory;
    decode((*store.read_model_part(&module.weights).unwrap()).as_ref())
}

#[test]
fn an_own_optimizer_keeps_its_state_until_the_step_limit() {
    let own = train_weights("net:OwnOptimizer", json!({"max_steps": 7, "batch_size": 900}));
    let params = json!({"max_steps": 7, "batch_size": 900, "optimizer": "sgd", "momentum": 0.5, "learning_rate": 0.1});
    let built_in = train_weights("net:Net", params);
    assert_eq!(own[3], 7.0);
    assert!(own.iter().zip(&built_in).all(|(a, b)| (a - b).abs() < 1e-5), "{own:?} {built_in:?}");
}

#[test]
fn the_step_after_the_warm_up_has_the_full_rate_and_the_clipped_norm() {
    let params = json!({
        "max_steps": 2, "warmup_steps": 1, "schedule": "linear", "max_grad_norm": 0.001,
        "optimizer": "sgd", "momentum": 0, "learning_rate": 0.5,
    });
    let weights = train_weights("net:Net", params);
    assert!(((weights[0] * weights[0] + weights[1] * weights[1]).sqrt() - 0.0005).abs() < 1e-7, "{weights:?}");
}

#[test]
fn a_module_recovers_known_coefficients_and_reports_scoring_errors() {
    let params =
        json!({"epochs": 80, "batch_size": 5_000, "optimizer": "sgd", "momentum": 0, "learning_rate": 0.1, "weight_decay": 0.5});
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
    assert_eq!(weights[2..], [7.0, 80.0], "an unused parameter must not decay, and a buffer changes once per step");

    module.definition.module = "net:Broken".into();
    let error = Model::Module(module).create_scorer(&spec.schema).try_predict(&shards[0], 0..1).unwrap_err();
    assert_eq!(error.to_string(), "Traceback: net.py, line 3");
}
