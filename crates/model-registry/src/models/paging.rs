//! Paged listing of model versions, which reads only the records that it returns.

use super::{ModelRecord, ModelRegistry, RegistryError, version_file};

impl ModelRegistry {
    /// Returns the newest `limit` versions below `below` of one model or of every model, sorted by name and version.
    pub async fn list_newest(
        &self,
        name: Option<&str>,
        below: Option<u32>,
        limit: usize,
    ) -> Result<Vec<ModelRecord>, RegistryError> {
        let names = match name {
            Some(name) => vec![name.to_owned()],
            None => self.names().await?,
        };
        let mut records = Vec::new();
        for name in names {
            let mut versions = self.versions(&name).await?;
            versions.retain(|version| below.is_none_or(|below| *version < below));
            for version in versions.split_off(versions.len().saturating_sub(limit)) {
                records.extend(ModelRecord::read(&self.store, &version_file(&name, version)).await?);
            }
        }
        Ok(records)
    }
}
