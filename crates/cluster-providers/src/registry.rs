//! Provider registry: selects the implementation that a cluster file names.

use std::path::Path;
use std::sync::Arc;

use crate::aws::AwsProvider;
use crate::command::CommandProvider;
use crate::error::ProviderError;
use crate::file::{ClusterFile, ProviderKind};
use crate::kubernetes::KubernetesProvider;
use crate::local::LocalProvider;
use crate::provider::WorkerProvider;

/// Opens the provider of the coordinator whose state directory is `state`. It makes no request yet.
pub fn open_provider(file: &ClusterFile, state: &Path) -> Result<Arc<dyn WorkerProvider>, ProviderError> {
    Ok(match file.provider {
        ProviderKind::Local => Arc::new(LocalProvider::open(file, state)?),
        ProviderKind::Command => Arc::new(CommandProvider::open(file)?),
        ProviderKind::Kubernetes => Arc::new(KubernetesProvider::open(file)?),
        ProviderKind::Aws => Arc::new(AwsProvider::open(file)?),
    })
}
