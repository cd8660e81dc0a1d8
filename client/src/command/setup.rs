//! What several commands need: the job file read and checked, the store made absolute, the roots that
//! may be read.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use sheaf_dataflow::stores::{Remote, StoreOptions, Stores, is_remote};
use sheaf_job::JobError;
use sheaf_job::file::{self, Diagnostic, JobFile, Overrides, Source};
use sheaf_records::exit::Exit;
use sheaf_records::fault::Fault;

use crate::cli::{ClusterArgs, FileArgs, StoreArgs};
use crate::embedded::EmbeddedOptions;
use crate::failure::{Failure, exit_of};
use crate::machine_memory::default_worker_memory;
use crate::render::escape::escape_message;

/// What allows more to a command that reads here.
const HERE: &str = "allow its folder or bucket with `--allow-root DIR` or `--allow-root s3://BUCKET`; access that the tools of the \
                    cloud do not know stands in SHEAF_STORES";

/// A job file as read.
pub struct Loaded {
    /// Its text.
    pub source: Source,
    /// Job and places.
    pub file: JobFile,
    /// The folder it lies in.
    pub folder: PathBuf,
    /// The environment variables that it has read.
    pub env: BTreeMap<String, String>,
}

/// Reads a job file; everything wrong with it is shown at once.
pub fn load(args: &FileArgs) -> Result<Loaded, Failure> {
    let name = args.file.display().to_string();
    let bytes = std::fs::read(&args.file).map_err(|e| {
        let exit = if e.kind() == std::io::ErrorKind::NotFound { Exit::NotFound } else { Exit::Usage };
        Failure::new(exit, format!("read job file {name}: {e}"))
    })?;
    let folder = folder_of(&args.file)?;
    let source = Source::from_bytes(name.clone(), &bytes).map_err(|d| Failure::usage(format!("{name}: {}", d.message)))?;
    let (read, env) = std::sync::mpsc::channel();
    let overrides = Overrides {
        set: args.set.clone(),
        tables: absolute_tables(&args.table)?,
        now_ns: now_ns(),
        env: Box::new(move |name| std::env::var(name).ok().inspect(|value| drop(read.send((name.to_owned(), value.clone()))))),
        base: folder.clone(),
    };
    match file::read(&source, &overrides) {
        Ok(file) => {
            for note in &file.notes {
                eprintln!("note: {name}:{}:{}: {}", note.line, note.column, escape_message(&note.message));
            }
            Ok(Loaded { source, file, folder, env: env.try_iter().collect() })
        }
        Err(diagnostics) => Err(shown(&source, &diagnostics)),
    }
}

impl Loaded {
    /// Shows errors of the coordinator at their places in the file.
    pub fn show(&self, fault: Fault) -> Failure {
        if fault.errors.is_empty() {
            return fault.into();
        }
        self.show_errors(&fault.errors, exit_of(fault.kind))
    }

    /// Shows job errors at their places.
    pub fn show_errors(&self, errors: &[JobError], exit: Exit) -> Failure {
        let diagnostics: Vec<Diagnostic> = errors.iter().map(|e| self.file.diagnose(e)).collect();
        Failure { exit, ..shown(&self.source, &diagnostics) }
    }
}

fn shown(source: &Source, diagnostics: &[Diagnostic]) -> Failure {
    use std::io::IsTerminal as _;
    eprint!("{}", file::render(source, diagnostics, std::io::stderr().is_terminal()));
    Failure::new(Exit::Usage, "")
}

/// `--table` paths are relative to the current folder; URLs stay.
pub fn absolute_tables(tables: &[(String, String)]) -> Result<Vec<(String, String)>, Failure> {
    tables.iter().map(|(name, path)| Ok((name.clone(), absolute(path)?))).collect()
}

/// A path from the current folder as an absolute one; URLs stay.
pub fn absolute(path: &str) -> Result<String, Failure> {
    if path.contains("://") {
        return Ok(path.to_owned());
    }
    let absolute = std::path::absolute(path).and_then(|path| upwards(&path));
    Ok(absolute.map_err(|e| Failure::usage(format!("{path}: {e}")))?.to_string_lossy().into_owned())
}

/// The same path without `..`, each as the system follows it; what comes after the last one need not be there.
fn upwards(path: &Path) -> std::io::Result<PathBuf> {
    path.components().try_fold(PathBuf::new(), |mut so_far, part| {
        if part == Component::ParentDir {
            so_far = std::fs::canonicalize(so_far)?;
            so_far.pop();
        } else {
            so_far.push(part);
        }
        Ok(so_far)
    })
}

/// The folder of a file, absolute, links followed.
pub fn folder_of(file: &Path) -> Result<PathBuf, Failure> {
    let absolute = std::fs::canonicalize(file).map_err(|e| Failure::usage(format!("{}: {e}", file.display())))?;
    Ok(absolute.parent().map_or_else(|| PathBuf::from("/"), Path::to_owned))
}

/// The clock in nanoseconds since 1970 UTC.
pub fn now_ns() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_nanos() as i64)
}

/// The clock in milliseconds since 1970 UTC.
pub fn now_ms() -> u64 {
    u64::try_from(now_ns() / 1_000_000).unwrap_or(0)
}

/// The store as an absolute location, made if it is a folder.
pub fn store(args: &StoreArgs) -> Result<String, Failure> {
    let location = absolute(&args.store)?;
    if !is_remote(&location) {
        std::fs::create_dir_all(&location)
            .map_err(|e| Failure::new(Exit::Failed, format!("create the store {location}: {e}")))?;
    }
    Ok(location)
}

/// What may be read and written: the store and the given roots, folders and URLs of object stores.
pub fn store_options(store: &str, roots: &[PathBuf]) -> Result<StoreOptions, Failure> {
    let (named, mut local_roots): (Vec<PathBuf>, Vec<PathBuf>) =
        roots.iter().cloned().partition(|root| is_remote(&root.to_string_lossy()));
    let mut remotes = remotes()?;
    for root in named {
        allow_remote(&mut remotes, &root.to_string_lossy());
    }
    match is_remote(store) {
        true => allow_remote(&mut remotes, store),
        false => local_roots.push(PathBuf::from(store)),
    }
    Ok(StoreOptions { local_roots, remotes, remedy: HERE.to_owned() })
}

/// What commands may read that have no store.
pub fn read_options(roots: &[PathBuf]) -> Result<StoreOptions, Failure> {
    let mut options = store_options("/", roots)?;
    options.local_roots.pop();
    Ok(options)
}

/// What `--allow` names: folders, and prefixes of object stores. `remedy` says whoever is refused which process has to be
/// started with more of it.
pub fn allowed(locations: &[String], remedy: &str) -> Result<StoreOptions, Failure> {
    let mut remotes = remotes()?;
    let mut local_roots = Vec::new();
    for location in locations {
        if is_remote(location) {
            allow_remote(&mut remotes, location);
            continue;
        }
        let folder = PathBuf::from(absolute(location)?);
        if !folder.is_dir() {
            let exit = if folder.exists() { Exit::Usage } else { Exit::NotFound };
            return Err(Failure::new(exit, format!("--allow {location}: there is no such folder")));
        }
        local_roots.push(folder);
    }
    Ok(StoreOptions { local_roots, remotes, remedy: remedy.to_owned() })
}

/// Allows a prefix of an object store that somebody named: with the access that is known for its bucket, else with the one of
/// the environment.
fn allow_remote(remotes: &mut Vec<Remote>, prefix: &str) {
    if !remotes.iter().any(|known| known.covers(prefix)) {
        let beside = remotes.iter().find(|known| known.is_beside(prefix)).map(|known| known.access.clone());
        let own = Remote::of_environment(prefix);
        remotes.push(Remote { access: beside.unwrap_or(own.access), ..own });
    }
}

/// Variables that hold prefixes of object stores with their access; the second is as old as S3 alone.
const ACCESS: [&str; 2] = ["SHEAF_STORES", "SHEAF_S3"];

fn remotes() -> Result<Vec<Remote>, Failure> {
    let mut all = Vec::new();
    for name in ACCESS {
        let Ok(text) = std::env::var(name) else { continue };
        let listed: Vec<Remote> = serde_json::from_str(&text)
            .map_err(|e| Failure::usage(format!("{name} is not a JSON list of prefixes with their access: {e}")))?;
        all.extend(listed);
    }
    Ok(all)
}

/// Opens stores in this process.
pub fn stores(options: StoreOptions) -> Result<Stores, Failure> {
    Ok(Stores::new(options)?)
}

/// The embedded cluster of a command.
pub fn embedded(cluster: &ClusterArgs, workers: u32, store: String, stores: StoreOptions) -> EmbeddedOptions {
    EmbeddedOptions {
        workers,
        threads: cluster.threads,
        memory_bytes: cluster.memory.unwrap_or_else(|| default_worker_memory(workers)),
        store,
        stores,
        running_jobs: 1,
        speculation: cluster.speculation.is_on(),
        paranoid: cluster.paranoid,
        kernel_levels: cluster.kernel_levels.clone(),
        pid_file: cluster.pid_file.clone(),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn paths_upwards_are_followed_as_the_system_does() {
        let folder = tempfile::tempdir().unwrap();
        let real = std::fs::canonicalize(folder.path()).unwrap();
        std::fs::create_dir_all(real.join("a/b")).unwrap();
        std::os::unix::fs::symlink(real.join("a/b"), real.join("link")).unwrap();
        let absolute = |path: &str| absolute(real.join(path).to_str().unwrap()).map(PathBuf::from).map_err(|f| f.message);
        assert_eq!(absolute("a/b/../store/*.parquet").unwrap(), real.join("a/store/*.parquet"));
        // The folder above the one that a link leads to.
        assert_eq!(absolute("link/../c").unwrap(), real.join("a/c"));
        assert_eq!(absolute("link/c").unwrap(), real.join("link/c"));
        assert!(absolute("none/../c").unwrap_err().contains("none/../c"));
    }
}
