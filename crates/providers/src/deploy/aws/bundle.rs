//! Host bundle: the archive with the program, the setup scripts and the systemd units, in `clusters/ID` of the store.

use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutPayload};
use sha2::{Digest as _, Sha256};

use crate::aws::api::split_s3_url;
use crate::deploy::plan::ClusterPlan;
use crate::error::{ProviderError, file_error};
use crate::process::current_program;

/// Returns the name and the text of a file in a directory of `deploy`.
macro_rules! embed {
    ($directory:literal, $name:literal) => {
        ($name, include_str!(concat!("../../../../../deploy/", $directory, "/", $name)))
    };
}

/// The same files as in `deploy/vm/bundle.sh`.
const HOST_FILES: [(&str, &str); 9] = [
    embed!("vm", "host.sh"),
    embed!("vm", "join.sh"),
    embed!("vm", "setup-coordinator.sh"),
    embed!("vm", "sheaf-health-watch"),
    embed!("vm", "sheaf-spot-watch"),
    embed!("systemd", "sheaf-coordinator.service"),
    embed!("systemd", "sheaf-worker.service"),
    embed!("systemd", "sheaf-health-watch.service"),
    embed!("systemd", "sheaf-spot-watch.service"),
];

pub(super) struct UploadedBundle {
    pub(super) url: String,
    pub(super) sha256: String,
    /// EC2's name for the program's processor architecture, or `None` for a script.
    pub(super) architecture: Option<&'static str>,
}

fn bundle_directory(plan: &ClusterPlan) -> String {
    format!("{}/clusters/{}", plan.store.trim_end_matches('/'), plan.id)
}

fn object_path(url: &str) -> Result<Path, ProviderError> {
    Path::parse(split_s3_url(url)?.1).map_err(|error| ProviderError::Invalid(format!("{url}: {error}")))
}

fn store_error(error: object_store::Error) -> ProviderError {
    ProviderError::Transient(format!("failed to access the store, whose bucket must exist in `aws.region`: {error}"))
}

/// Reads the field `e_machine` of an ELF header.
fn find_architecture(program: &[u8]) -> Result<Option<&'static str>, ProviderError> {
    match (program.starts_with(b"\x7fELF"), program.get(18).copied()) {
        (true, Some(62)) => Ok(Some("x86_64")),
        (true, Some(183)) => Ok(Some("arm64")),
        _ if program.starts_with(b"#!") => Ok(None),
        _ => Err(ProviderError::Invalid("set `aws.program` to a Linux build of this version of Sheaf".to_owned())),
    }
}

/// Returns a tar archive that depends only on the contents of its files.
fn build_archive(program: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut files = vec![("sheaf", program)];
    for (name, text) in HOST_FILES {
        files.push((name, text.as_bytes()));
    }
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o755);
        archive.append_data(&mut header, name, bytes)?;
    }
    archive.into_inner()
}

/// Uploads the bundle under its checksum, so that it never replaces one that a running coordinator gives to its workers.
pub(super) async fn upload_bundle(bucket: &AmazonS3, plan: &ClusterPlan) -> Result<UploadedBundle, ProviderError> {
    let path = plan.file.aws.program.clone().map_or_else(current_program, Ok)?;
    let program = std::fs::read(&path).map_err(file_error("read", &path))?;
    let architecture = find_architecture(&program)?;
    let archive = build_archive(&program).map_err(file_error("archive", &path))?;
    let sha256 = format!("{:x}", Sha256::digest(&archive));
    let url = format!("{}/{sha256}.tar", bundle_directory(plan));
    let location = object_path(&url)?;
    bucket.put(&location, PutPayload::from(archive)).await.map_err(store_error)?;
    Ok(UploadedBundle { url, sha256, architecture })
}

pub(super) async fn list_bundles(bucket: &AmazonS3, plan: &ClusterPlan) -> Result<Vec<ObjectMeta>, ProviderError> {
    let prefix = object_path(&bundle_directory(plan))?;
    Ok(bucket.list_with_delimiter(Some(&prefix)).await.map_err(store_error)?.objects)
}

pub(super) async fn delete_bundles(bucket: &AmazonS3, plan: &ClusterPlan) -> Result<(), ProviderError> {
    let objects = match list_bundles(bucket, plan).await {
        Err(error) if error.to_string().contains("NoSuchBucket") => Vec::new(),
        result => result?,
    };
    for object in objects {
        bucket.delete(&object.location).await.map_err(store_error)?;
    }
    Ok(())
}
