//! The state of an output directory that is committed file by file: its files, markers and unfinished commits.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::{ObjectVersion, StoreRegistry};
use sheaf_errors::ExecutionError;

use crate::marker::{MARKER, OutputMarker, is_marker, marker_name};
use crate::receipts::{has_receipt, is_nested_record};
use crate::staging::{CONCURRENT_REQUESTS, PLAN_FILE, TEMPORARY, read_json};
use crate::target::{OutputTarget, cannot_overwrite, is_hidden};

/// The write-ahead record of a commit: the files that it will add, overwrite and delete.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CommitPlan {
    /// The file name of the commit marker.
    pub(crate) marker: String,
    /// The content of the commit marker.
    pub(crate) written: OutputMarker,
    /// The existing files that the commit deletes.
    pub(crate) replaced: Vec<String>,
    /// The versions of the files that the commit overwrites.
    #[serde(default)]
    pub(crate) overwritten: BTreeMap<String, ObjectVersion>,
    /// Whether the directory held only whole commits when this one began. Older releases did not record that.
    #[serde(default)]
    pub(crate) began_intact: bool,
    /// The markers whose last files a partial overwrite deletes. They stay without files, so that no retry brings them back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) emptied: Vec<OutputMarker>,
}

impl CommitPlan {
    /// Returns whether the commit adds files under new names, as a partial overwrite does too.
    pub(crate) fn is_append(&self) -> bool {
        self.marker != MARKER
    }
}

/// One listing of an output directory.
#[derive(Debug)]
pub(crate) struct OutputContents {
    location: String,
    /// The files by relative path. Local files have the default version.
    pub(crate) files: BTreeMap<String, ObjectVersion>,
    /// The marker of the last overwrite.
    marker: Option<OutputMarker>,
    /// The commit plans, by the location of their staging directory.
    pub(crate) plans: BTreeMap<String, CommitPlan>,
}

impl OutputContents {
    pub(crate) async fn read(stores: &StoreRegistry, location: &str) -> Result<Self, ExecutionError> {
        let listing = stores.list_table_files(location).await?;
        let describe = |file: &String| {
            let version = listing.objects.get(file).map(ObjectVersion::from).unwrap_or_default();
            Some((file.strip_prefix(location)?.trim_start_matches('/').to_owned(), version))
        };
        let files: BTreeMap<String, ObjectVersion> = listing.files.iter().filter_map(describe).collect();
        let marker = if files.contains_key(MARKER) { read_json(stores, &join(location, MARKER)).await? } else { None };
        let mut plans = BTreeMap::new();
        for name in files.keys().filter(|name| name.starts_with(&format!("{TEMPORARY}/"))) {
            let Some(staging) = name.strip_suffix(&format!("/{PLAN_FILE}")) else { continue };
            plans.extend(read_json(stores, &join(location, name)).await?.map(|plan| (join(location, staging), plan)));
        }
        Ok(Self { location: location.to_owned(), files, marker, plans })
    }

    /// Returns the locations of all files.
    pub(crate) fn list_locations(&self) -> Vec<String> {
        self.files.keys().map(|name| join(&self.location, name)).collect()
    }

    /// Returns whether the run of `target` has committed, even if its rows have been replaced since.
    pub(crate) async fn has_run(&self, stores: &StoreRegistry, target: &OutputTarget) -> Result<bool, ExecutionError> {
        let name = marker_name(target);
        if self.marker.as_ref().is_some_and(|marker| marker.covers_run(target.run()))
            || has_receipt(stores, &self.location, target).await?
        {
            return Ok(true);
        }
        if target.replaces_all()
            || !self.files.contains_key(&name)
            || self.plans.values().any(|plan| plan.marker == name && !self.is_complete(plan))
        {
            return Ok(false);
        }
        // A delayed request can write the marker after its commit has been rolled back.
        let marker: Option<OutputMarker> = read_json(stores, &join(&self.location, &name)).await?;
        Ok(marker.is_some_and(|marker| marker.files.is_empty() || marker.files.iter().any(|file| self.files.contains_key(file))))
    }

    /// Returns whether a commit has written its marker, so that only cleaning up remains.
    pub(crate) fn is_complete(&self, plan: &CommitPlan) -> bool {
        self.marker.as_ref().is_some_and(|marker| marker.covers_run(&plan.written.token))
            || (plan.is_append() && plan.written.files.iter().chain([&plan.marker]).all(|file| self.files.contains_key(file)))
    }

    /// Returns the number of a plan's files that have been put in place.
    pub(crate) fn count_published(&self, plan: &CommitPlan) -> usize {
        plan.written.files.iter().filter(|name| self.files.get(*name) != plan.overwritten.get(*name)).count()
    }

    /// Returns whether an unfinished commit can be undone. An overwrite cannot once it has changed a file.
    pub(crate) fn can_roll_back(&self, plan: &CommitPlan) -> bool {
        plan.is_append()
            || (plan.began_intact
                && self.count_published(plan) == 0
                && plan.replaced.iter().all(|name| self.files.contains_key(name)))
    }

    /// Returns the files that `target` may replace, and the markers of their commits. Fails if there is any other data.
    pub(crate) async fn find_replaceable(
        &self,
        stores: &StoreRegistry,
        target: &OutputTarget,
    ) -> Result<(BTreeSet<String>, Vec<OutputMarker>), ExecutionError> {
        // The markers of appends are deleted with their files. The main marker is overwritten instead.
        let mut owned: BTreeSet<String> = self.files.keys().filter(|name| is_marker(name) && *name != MARKER).cloned().collect();
        let read_marker = |name: String| async move { read_json::<OutputMarker>(stores, &join(&self.location, &name)).await };
        let appends: Vec<_> =
            futures::stream::iter(owned.clone()).map(read_marker).buffered(CONCURRENT_REQUESTS).try_collect().await?;
        let mut markers: Vec<OutputMarker> = appends.into_iter().flatten().chain(self.marker.clone()).collect();
        for plan in self.plans.values() {
            owned.extend(plan.replaced.iter().cloned());
            // The run of an unfinished commit does not count as replaced, so that it can still be retried.
            markers.push(OutputMarker { token: String::new(), ..plan.written.clone() });
        }
        if let Some(other) = markers.iter().find(|marker| !target.may_replace_writer(&marker.writer)) {
            return Err(cannot_overwrite(&self.location, &format!("it was written by `{}`", other.writer)));
        }
        owned.extend(markers.iter().flat_map(|marker| marker.files.iter().cloned()));
        owned.retain(|name| self.files.contains_key(name));
        owned.extend(self.files.keys().filter(|name| target.may_replace_file(name)).cloned());
        if target.options.replaces_any_files && target.replaces_all() {
            owned.extend(self.files.keys().filter(|name| is_nested_record(name)).cloned());
        }
        // Hidden files of other tools, such as `_SUCCESS`, hold no rows and are ignored.
        match self.files.keys().any(|name| !owned.contains(name) && !is_hidden(name)) {
            true => Err(cannot_overwrite(&self.location, "it contains files that this job did not write")),
            false => Ok((owned, markers)),
        }
    }
}
