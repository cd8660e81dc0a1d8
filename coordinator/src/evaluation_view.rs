//! The encoding specification with which an existing model is validated and evaluated.

use sheaf_dataflow::view::EncodingSpec;
use sheaf_job::Job;
use sheaf_records::artifact::ModelArtifact;

/// Returns the encoded view for evaluating an existing model. Without `with_labels`, it contains only the features.
///
/// The target and weight columns may have different names than in the job that trained the model.
pub fn evaluation_view(job: &Job, artifact: &ModelArtifact, with_labels: bool) -> EncodingSpec {
    let mut view = EncodingSpec::features(job, &artifact.pipeline);
    if !with_labels {
        (view.target, view.weight) = (None, None);
    }
    if let (Some(target), Some(column)) = (&mut view.target, &job.columns.target) {
        target.column.clone_from(column);
    }
    view
}
