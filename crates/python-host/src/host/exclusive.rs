//! Exclusive calls, which run a training script: a subprocess of their own, several GPUs, and a working directory.

use std::sync::Arc;
use std::time::Duration;

use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::{FileBundle, UserCodeReply, UserCodeRequest, UserCodeScope};

use super::{DEFAULT_TIMEOUT, ProcessSetup, PythonHost, describe_failure};
use crate::local_files::describe_file_error;
use crate::process::{CallFailure, ProcessCall};

impl PythonHost {
    /// Runs a request once, in a subprocess that ends with it. On a CUDA device, that subprocess sees `gpu_count` GPUs.
    ///
    /// The handler's last bundle is an empty directory, which is removed afterward. This blocks, so it must not be called
    /// on a thread of a runtime.
    pub fn call_exclusively(
        &self,
        scope: &UserCodeScope,
        request: UserCodeRequest<'_>,
        gpu_count: usize,
    ) -> Result<UserCodeReply, UserCodeError> {
        self.check_allowed(&scope.namespace, &request)?;
        let to_error = |failure| match failure {
            CallFailure::Crash(output) => {
                UserCodeError::Failed(format!("the launcher of `{}` crashed:\n{output}", request.label))
            }
            failure => describe_failure(request.label, failure),
        };

        // The scheduler never gives gangs more GPUs than the worker has, so two of them cannot wait for each other here.
        let mut leases = Vec::new();
        for _ in 0..gpu_count.max(1) {
            let mut lease = self.pool.acquire(scope, request.environment).ok_or_else(|| to_error(CallFailure::Cancelled))?;
            lease.process = None;
            leases.push(lease);
        }
        let mut gpus: Vec<usize> = leases.iter().filter_map(|lease| lease.gpu).collect();
        gpus.sort_unstable();
        let gpus: Vec<&str> = gpus.into_iter().map(|index| self.options.gpus[index].as_str()).collect();

        let files = self.open_files()?;
        let fetch = |bundle: &FileBundle| files.fetch(&self.stores, scope, bundle);
        let code = request.environment.code.as_ref().map(fetch).transpose()?;
        let project = request.environment.lock.as_ref().map(fetch).transpose()?;
        let mut bundles = request.bundles.iter().map(fetch).collect::<Result<Vec<_>, _>>()?;
        bundles.push(Arc::new(files.create_work_directory(!self.options.wrapper.is_empty()).map_err(describe_file_error)?));

        let call = ProcessCall {
            request,
            code: code.as_ref(),
            bundles: &bundles,
            job: scope.job.as_deref(),
            timeout: scope.timeout_seconds.map_or(DEFAULT_TIMEOUT, Duration::from_secs),
            is_cancelled: &leases[0].caller.is_cancelled,
        };
        let gpus = gpus.join(",");
        let setup = ProcessSetup { runner: files.runner_directory(), namespace: &scope.namespace, project, gpu: Some(&gpus) };
        self.start(&setup, &call).and_then(|mut process| process.call(&call)).map_err(to_error)
    }
}
