//! Pinning of Python code: finds the parts of a job that run Python, and ties them to stored files.
//!
//! A job file names code and pretrained models by path or hub name. The client stores these files as content-addressed
//! bundles, and writes their hashes into everything that runs Python.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize as _;
use serde_json::{Value, json};
use sheaf_learn::registry;
use sheaf_model_spec::user_code::{ComputeDevice, FileBundle, PythonEnvironment};
use sheaf_table_spec::TableSpec;
use sheaf_table_spec::python::PythonCall;

use crate::evaluate::unique_in_order;
use crate::python::{PretrainedSource, PythonPins};
use crate::{FeatureStep, Job, TrainSpec};

const ENVIRONMENT_KEY: &str = "environment";
const FILES_KEY: &str = "files";
const SETTINGS_KEY: &str = "settings";
/// The arguments of steps and parameters of learners that pinning sets.
pub(crate) const PINNED_KEYS: [&str; 3] = [ENVIRONMENT_KEY, FILES_KEY, SETTINGS_KEY];
/// The parameter of a learner that names pretrained weights.
pub(crate) const PRETRAINED_KEY: &str = "pretrained";

impl PythonPins {
    /// Returns the values of [`PINNED_KEYS`] for a step or learner.
    fn list_entries(&self, source: Option<PretrainedSource>) -> Vec<(String, Value)> {
        let mut entries = vec![(ENVIRONMENT_KEY.to_owned(), json!(self.environment))];
        if let Some(model) = self.models.iter().find(|model| Some(&model.source) == source.as_ref()) {
            entries.push((FILES_KEY.to_owned(), json!(model.files)));
            entries.extend(model.settings.clone().map(|settings| (SETTINGS_KEY.to_owned(), settings)));
        }
        entries
    }

    fn pin_steps(&self, steps: &mut [FeatureStep]) {
        for step in steps.iter_mut().filter(|step| step.runs_python()) {
            let entries = self.list_entries(step.pretrained_source().map(|(_, source)| source));
            if let Value::Object(args) = &mut step.args {
                args.extend(entries);
            }
        }
    }
}

impl FeatureStep {
    /// Returns the step's pretrained model, after the name of the argument that has it.
    fn pretrained_source(&self) -> Option<(&'static str, PretrainedSource)> {
        match self.pretrained_weights() {
            Some(location) => Some((PRETRAINED_KEY, PretrainedSource::Weights(location.to_owned()))),
            None => self.is_embedding().then(|| ("model", PretrainedSource::Step(self.clone()))),
        }
    }
}

impl TrainSpec {
    /// Returns whether the learner itself runs Python.
    pub fn uses_python(&self) -> bool {
        registry::learner(&self.algorithm).is_ok_and(|learner| learner.runs_user_code)
    }

    /// Returns the parameters without those that pinning has added.
    pub fn written_params(&self) -> BTreeMap<&String, &Value> {
        self.params.iter().filter(|(name, _)| !PINNED_KEYS.contains(&name.as_str())).collect()
    }

    fn pretrained_source(&self) -> Option<PretrainedSource> {
        Some(PretrainedSource::Weights(self.params.get(PRETRAINED_KEY)?.as_str()?.to_owned()))
    }
}

impl Job {
    /// Returns the code and packages of the job's own calls.
    pub fn python_environment(&self) -> PythonEnvironment {
        self.python.as_ref().map(|section| section.environment.clone()).unwrap_or_default()
    }

    /// Returns the device that the job's workers need: a GPU if the `python` section or any function has one.
    pub fn python_device(&self) -> ComputeDevice {
        let has_gpu_call = self.python_calls().any(|call| call.environment.device == ComputeDevice::Cuda);
        if has_gpu_call { ComputeDevice::Cuda } else { self.python_environment().device }
    }

    /// Returns the time limit of one call, if the job sets one.
    pub fn python_timeout_seconds(&self) -> Option<u64> {
        self.python.as_ref()?.timeout
    }

    /// Returns whether the job has a `python` section or anything that runs Python. Models that it names do not count.
    pub fn uses_python(&self) -> bool {
        self.python.is_some()
            || self.script.is_some()
            || self.python_calls().next().is_some()
            || self.python_steps().next().is_some()
            || self.all_learners().any(TrainSpec::uses_python)
    }

    /// Returns the sorted hashes of the documents that hold the job's code, lock file and pretrained models.
    pub fn python_documents(&self) -> Vec<String> {
        let mut environments: Vec<_> = self.python_calls().map(|call| call.environment.clone()).collect();
        environments.push(self.python_environment());
        let of_steps = self.python_steps().map(|step| PINNED_KEYS.map(|key| step.args.get(key)));
        let of_learners = self.all_learners().map(|learner| PINNED_KEYS.map(|key| learner.params.get(key)));
        let mut hashes = BTreeSet::new();
        // A malformed value names no document. Planning the step or learner rejects it.
        for [environment, files, _] in of_steps.chain(of_learners) {
            environments.extend(environment.and_then(|value| PythonEnvironment::deserialize(value).ok()));
            hashes.extend(files.and_then(|value| FileBundle::deserialize(value).ok()).unwrap_or_default().parts);
        }
        hashes.extend(self.python_calls().flat_map(|call| &call.files).flat_map(|files| &files.parts).cloned());
        hashes.extend(self.script.iter().flat_map(|script| &script.files).flat_map(|files| &files.parts).cloned());
        hashes.extend(environments.iter().flat_map(|environment| environment.document_hashes()).cloned());
        hashes.into_iter().collect()
    }

    /// Returns the SQL functions and the functions of Python tables.
    pub fn python_calls(&self) -> impl Iterator<Item = &PythonCall> {
        self.functions.values().chain(self.all_tables().flat_map(|table| &table.python).map(|table| &table.function))
    }

    /// Returns the job's tables, followed by those of its `predict` section.
    pub fn all_tables(&self) -> impl Iterator<Item = &TableSpec> {
        self.tables.iter().chain(self.predict.iter().flat_map(|section| &section.tables))
    }

    /// Returns the distinct uses of pretrained models, each with its key path in the job file.
    pub fn pretrained_sources(&self) -> Vec<(String, PretrainedSource)> {
        let of_steps = self.step_lists().flat_map(|(path, steps)| {
            steps.iter().enumerate().filter_map(move |(index, step)| {
                let (key, source) = step.pretrained_source()?;
                Some((format!("{path}[{index}].{}.{key}", step.name), source))
            })
        });
        let of_learners = self.all_learners().filter_map(TrainSpec::pretrained_source);
        let functions = self.functions.iter().map(|(name, call)| (format!("functions.{name}"), call));
        let tables =
            self.all_tables().filter_map(|table| Some((format!("tables.{}", table.name), &table.python.as_ref()?.function)));
        let of_calls = functions.chain(tables).filter_map(|(path, call)| {
            Some((format!("{path}.{PRETRAINED_KEY}"), PretrainedSource::Weights(call.pretrained.clone()?)))
        });
        let of_script = self.script.iter().flat_map(|script| script.pretrained.clone());
        let of_calls =
            of_calls.chain(of_script.map(|name| (format!("script.{PRETRAINED_KEY}"), PretrainedSource::Weights(name))));
        unique_in_order(of_steps.chain(of_calls).chain(of_learners.map(|source| (format!("train.{PRETRAINED_KEY}"), source))))
    }

    /// Writes the bundles into the `python` section, and into every function, table, step and learner that runs Python.
    pub fn pin_python(&mut self, pins: &PythonPins) {
        let tables = self.tables.iter_mut().chain(self.predict.iter_mut().flat_map(|section| &mut section.tables));
        for call in self.functions.values_mut().chain(tables.flat_map(|table| &mut table.python).map(|table| &mut table.function))
        {
            let device = call.device.unwrap_or(pins.environment.device);
            call.environment = PythonEnvironment { device, ..pins.environment.clone() };
            let source = call.pretrained.clone().map(PretrainedSource::Weights);
            if let Some(model) = pins.models.iter().find(|model| Some(&model.source) == source.as_ref()) {
                call.files = Some(model.files.clone());
            }
        }
        if let Some(section) = &mut self.python {
            section.environment.clone_from(&pins.environment);
        }
        if let Some(script) = &mut self.script {
            let source = script.pretrained.clone().map(PretrainedSource::Weights);
            script.files =
                pins.models.iter().find(|model| Some(&model.source) == source.as_ref()).map(|model| model.files.clone());
        }
        pins.pin_steps(&mut self.features);
        for learner in self.train.iter_mut().chain(self.tune.iter_mut().flat_map(|tune| &mut tune.learners)) {
            if learner.uses_python() {
                let entries = pins.list_entries(learner.pretrained_source());
                learner.params.extend(entries);
            }
            if let Some(features) = &mut learner.features {
                pins.pin_steps(&mut features.steps);
            }
        }
    }

    /// Completes the `python` section and the functions of a job that uses the model of `training_job`. The model's own
    /// functions keep the code that it was trained with.
    pub fn inherit_python(&mut self, training_job: &Job) {
        if let Some(inherited) = &training_job.python {
            let section = self.python.get_or_insert_default();
            section.timeout = section.timeout.or(inherited.timeout);
            if inherited.device != ComputeDevice::default() {
                section.device = inherited.device;
            }
            let environment = PythonEnvironment {
                code: section.environment.code.clone().or_else(|| inherited.environment.code.clone()),
                lock: section.environment.lock.clone().or_else(|| inherited.environment.lock.clone()),
                device: section.device,
            };
            self.pin_python(&PythonPins { environment, models: Vec::new() });
        }
        for (name, function) in &training_job.functions {
            self.functions.entry(name.clone()).or_insert_with(|| function.clone());
        }
    }

    fn all_learners(&self) -> impl Iterator<Item = &TrainSpec> {
        self.train.iter().chain(self.tune.iter().flat_map(|tune| &tune.learners))
    }

    /// Returns the steps of the job and those of each learner, with the key path of the list.
    fn step_lists(&self) -> impl Iterator<Item = (&'static str, &[FeatureStep])> {
        let of_learners = self.all_learners().flat_map(|learner| &learner.features);
        std::iter::once(("features", &self.features[..]))
            .chain(of_learners.map(|features| ("train.features", &features.steps[..])))
    }

    /// Returns the feature steps that run Python code.
    pub fn python_steps(&self) -> impl Iterator<Item = &FeatureStep> {
        self.step_lists().flat_map(|(_, steps)| steps).filter(|step| step.runs_python())
    }
}
