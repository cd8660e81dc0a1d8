//! Compiles the `.proto` files with `protox`, so that no `protoc` is needed, and lists the methods of all
//! services from the descriptors.

use std::fmt::Write as _;

/// Large binary fields. They are generated as `Bytes`, so that decoding shares the receive buffer instead of copying
/// it.
const ZERO_COPY_FIELDS: &[&str] = &[
    ".sheaf.v1.BlockValue.value",
    ".sheaf.v1.Compute.message",
    ".sheaf.v1.Compute.routing",
    ".sheaf.v1.FetchChaptersResponse.chapters",
    ".sheaf.v1.FetchDocumentResponse.document",
    ".sheaf.v1.FetchMessageResponse.message",
    ".sheaf.v1.NodeMessage.body",
    ".sheaf.v1.ImportModelRequest.piece",
    ".sheaf.v1.InspectDataResponse.report",
    ".sheaf.v1.ReadDownloadResponse.piece",
    ".sheaf.v1.ReadModelDocumentResponse.piece",
    ".sheaf.v1.Reduce.request",
    ".sheaf.v1.RelayPieceResponse.piece",
    ".sheaf.v1.SchemaTask.task",
    ".sheaf.v1.SchemaTaskResult.output",
    ".sheaf.v1.UploadDocumentRequest.piece",
    ".sheaf.v1.UploadTableRequest.piece",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files =
        ["common", "workers", "jobs", "nodes", "queries", "triggers", "members", "raft", "access", "models", "data", "fleet"]
            .map(|name| format!("sheaf/v1/{name}.proto"));
    for file in &files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["."])?;
    let mut methods = String::from("&[\n");
    for file in &descriptors.file {
        for service in &file.service {
            for method in &service.method {
                writeln!(methods, "    \"/{}.{}/{}\",", file.package(), service.name(), method.name())?;
            }
        }
    }
    methods.push_str("]\n");
    let out = std::env::var("OUT_DIR")?;
    std::fs::write(std::path::Path::new(&out).join("methods.rs"), methods)?;
    let builder = ZERO_COPY_FIELDS.iter().fold(tonic_prost_build::configure(), |builder, field| builder.bytes(field));
    builder.compile_fds(descriptors)?;
    Ok(())
}
