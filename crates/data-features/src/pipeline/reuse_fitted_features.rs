//! Reuse of an earlier model's fitted feature pipeline.
//!
//! No step is fitted, but the key, split, target, weights and offsets are validated as usual.

use arrow::datatypes::Schema as ArrowSchema;
use sheaf_errors::JobError;
use sheaf_job_spec::Job;

use crate::fitted::fitted_pipeline::FeaturePipeline;
use crate::pipeline::PipelineFitter;
use crate::roles::target::TargetKind;

impl PipelineFitter {
    /// Validates the column roles against the prepared columns, without fitting any step.
    ///
    /// The steps, columns and classes come from `pipeline`. Training continues with it once [`Self::request`] returns
    /// `None`.
    ///
    /// # Errors
    /// Returns every invalid role, with its path in the job file.
    pub fn with_fitted_pipeline(
        job: &Job,
        prepared: &ArrowSchema,
        pipeline: &FeaturePipeline,
    ) -> Result<PipelineFitter, Vec<JobError>> {
        let without_steps = Job { features: Vec::new(), train: None, ..job.clone() };
        let fitter = PipelineFitter::new(&without_steps, prepared)?;
        // The classes are already known. An unknown class is rejected when the rows are encoded.
        let has_numeric_target = pipeline.target.as_ref().is_some_and(|target| target.kind == TargetKind::Number);
        Ok(if has_numeric_target { fitter.with_numeric_target() } else { fitter })
    }
}
