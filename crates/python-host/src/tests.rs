//! Tests of bundles, and of the host with real subprocesses, which need only `python3` and its standard library.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use serde_json::value::RawValue;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::{
    ComputeDevice, PythonEnvironment, UserCodeCallback, UserCodeHost, UserCodeRequest, UserCodeScope,
};
use tempfile::TempDir;

use crate::{PythonHost, PythonOptions, bundle};

/// A wrapper that adds a handler, which evaluates an expression, to the runner package in its last argument.
const WRAPPER: &str = r#"
for runner; do :; done
cat > "$runner/$$" <<END
import os, time
from .protocol import Reply
def run(request):
    return Reply(str(eval(request.arguments)))
END
mv "$runner/$$" "$runner/sheaf_runner/evaluate.py"
exec "$@"
"#;

/// Returns the payloads of a message, and fails if there are none.
#[derive(Debug)]
struct Echo;

impl UserCodeCallback for Echo {
    fn answer(&self, message: &RawValue, payloads: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, UserCodeError> {
        if payloads.is_empty() { Err(UserCodeError::Unavailable(message.get().to_owned())) } else { Ok(payloads) }
    }
}

struct Fixture {
    host: Arc<PythonHost>,
    environment: PythonEnvironment,
    store: TempDir,
    _runtime: tokio::runtime::Runtime,
}

impl Fixture {
    fn new(device: ComputeDevice) -> Self {
        let (store, runtime) = (tempfile::tempdir().unwrap(), tokio::runtime::Runtime::new().unwrap());
        let stores = StoreRegistry::new(StoreOptions { local_roots: vec![store.path().to_owned()], ..StoreOptions::default() });
        let options = PythonOptions {
            namespaces: vec!["a".to_owned(), "b".to_owned()],
            wrapper: ["sh", "-c", WRAPPER, "sh"].map(str::to_owned).to_vec(),
            gpus: vec!["7".to_owned()],
            max_processes: 1,
            ..PythonOptions::default()
        };
        let host = PythonHost::new(options, stores.unwrap(), runtime.handle().clone());
        host.set_output_sink(|_, _| {});
        Self { host, environment: PythonEnvironment { device, ..PythonEnvironment::default() }, store, _runtime: runtime }
    }

    fn evaluate(&self, scope: &UserCodeScope, expression: &str) -> Result<String, UserCodeError> {
        let arguments = serde_json::value::to_raw_value(expression).unwrap();
        let request = UserCodeRequest {
            environment: &self.environment,
            handler: "evaluate.run",
            label: "f",
            arguments: &arguments,
            bundles: &[],
            payloads: &[],
            callback: Some(&Echo),
            is_memoized: true,
        };
        Ok(serde_json::from_str(self.host.call(scope, request)?.result.get()).unwrap())
    }
}

fn create_scope(namespace: &str, job: &str) -> UserCodeScope {
    UserCodeScope { namespace: namespace.to_owned(), job: Some(job.to_owned()), ..UserCodeScope::default() }
}

#[test]
fn subprocesses_are_reused_within_a_namespace_until_they_expire() {
    let fixture = Fixture::new(ComputeDevice::Cpu);
    let find_pid = |namespace: &str, job: &str| fixture.evaluate(&create_scope(namespace, job), "os.getpid()");
    let first = find_pid("a", "1").unwrap();
    assert_eq!(find_pid("a", "2").unwrap(), first);
    assert_ne!(find_pid("b", "3").unwrap(), first);
    assert!(matches!(find_pid("c", "4"), Err(UserCodeError::NotAllowed(_))));
    assert!(fixture.host.resident_bytes() > 1 << 20);
    fixture.host.pool.remove_expired(Instant::now() + Duration::from_secs(100));
    assert_eq!(fixture.host.resident_bytes(), 0);
    fixture.host.shutdown();
    assert!(matches!(find_pid("a", "1"), Err(UserCodeError::Unavailable(_))));
}

#[test]
fn a_restarted_subprocess_calls_back_and_a_failed_callback_ends_the_call() {
    let (fixture, scope) = (Fixture::new(ComputeDevice::Cpu), create_scope("a", "1"));
    let pid = fixture.evaluate(&scope, "os.getpid()").unwrap();
    let crash_once = format!("os.abort() if os.getpid() == {pid} else bytes(request.call_host(0, b'weights')[0]).decode()");
    assert_eq!(fixture.evaluate(&scope, &crash_once).unwrap(), "weights");
    assert_eq!(fixture.evaluate(&scope, "request.call_host(7)"), Err(UserCodeError::Unavailable("7".into())));
    let message = fixture.evaluate(&scope, "os.abort()").unwrap_err().to_string();
    assert!(message.contains("4 times") && message.contains("SIGABRT"), "{message}");
}

#[test]
fn a_hanging_job_does_not_block_others_and_can_be_cancelled() {
    let (fixture, (sender, lines)) = (Fixture::new(ComputeDevice::Cpu), mpsc::channel::<String>());
    fixture.host.set_output_sink(move |job, line| sender.send(format!("{}: {line}", job.unwrap_or_default())).unwrap());
    std::thread::scope(|threads| {
        let hanging = threads.spawn(|| fixture.evaluate(&create_scope("a", "1"), "print('started') or time.sleep(100)"));
        assert_eq!(lines.recv_timeout(Duration::from_secs(100)).unwrap(), "1: started");
        assert_eq!(fixture.evaluate(&create_scope("a", "2"), "1 + 1").unwrap(), "2");
        fixture.host.cancel_job("1");
        assert!(matches!(hanging.join().unwrap(), Err(UserCodeError::Unavailable(_))));
    });
    assert_eq!(fixture.evaluate(&create_scope("a", "1"), "1 + 2").unwrap(), "3");
}

#[test]
fn memoized_calls_get_the_first_reply() {
    let fixture = Fixture::new(ComputeDevice::Cpu);
    let scope = UserCodeScope { job_directory: Some(fixture.store.path().display().to_string()), ..create_scope("a", "1") };
    let first = fixture.evaluate(&scope, "os.urandom(8)").unwrap();
    assert_eq!(fixture.evaluate(&scope, "os.urandom(8)").unwrap(), first);
    assert_ne!(fixture.evaluate(&scope, "os.urandom(9)").unwrap(), first);
}

#[test]
fn a_gpu_has_one_subprocess_at_a_time() {
    let fixture = Fixture::new(ComputeDevice::Cuda);
    let first = fixture.evaluate(&create_scope("a", "1"), "os.getpid()").unwrap();
    assert_eq!(fixture.evaluate(&create_scope("b", "2"), "os.environ['CUDA_VISIBLE_DEVICES']").unwrap(), "7");
    let error = fixture.evaluate(&create_scope("b", "2"), &format!("os.getpgid({first})")).unwrap_err();
    assert!(error.to_string().contains("ProcessLookupError"), "{error}");
}

fn pack_parts(files: &[(String, std::path::PathBuf)]) -> Vec<(String, bytes::Bytes)> {
    bundle::pack(files).unwrap().map(Result::unwrap).collect()
}

#[test]
fn a_large_file_has_its_own_parts_in_an_ordinary_archive() {
    let directory = tempfile::tempdir().unwrap();
    let contents = [("a", vec![1; 700]), ("b", vec![2; (32 << 20) + 5]), ("c", vec![3; 32 << 20]), ("d", Vec::new())];
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in &contents {
        std::fs::write(directory.path().join(name), content).unwrap();
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(0);
        builder.append_data(&mut header, name, &content[..]).unwrap();
    }
    let files = contents.map(|(name, _)| (name.to_owned(), directory.path().join(name)));
    let parts: Vec<bytes::Bytes> = pack_parts(&files).into_iter().map(|(_, part)| part).collect();
    assert_eq!(parts.iter().map(bytes::Bytes::len).collect::<Vec<_>>(), [2048, 32 << 20, 5, 507 + 512, 32 << 20, 1536]);
    assert!(parts.concat() == builder.into_inner().unwrap());
}

#[test]
fn packing_fails_if_a_file_changes_its_size() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    for changed in ["", "longer"] {
        std::fs::write(&path, "old").unwrap();
        let mut parts = bundle::pack(&[("file".to_owned(), path.clone())]).unwrap();
        std::fs::write(&path, changed).unwrap();
        assert!(parts.next().unwrap().unwrap_err().to_string().ends_with("file: its size changed while it was read"));
        assert!(parts.next().is_none());
    }
}

#[test]
fn bundles_depend_only_on_names_and_contents() {
    let (source, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (path, long_name) = (source.path().join("file"), format!("{}/b.py", "folder".repeat(30)));
    std::fs::write(&path, "content").unwrap();
    let mut files = [("a.py".to_owned(), path.clone()), (long_name.clone(), path.clone())];
    let parts = pack_parts(&files);
    files.reverse();
    std::fs::File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_eq!(pack_parts(&files), parts);
    bundle::unpack(&parts[0].1[..], target.path()).unwrap();
    assert_eq!(std::fs::read_to_string(target.path().join(long_name)).unwrap(), "content");
}

#[test]
fn unpacking_rejects_links_and_paths_outside_the_directory() {
    for (name, kind) in [("../outside", tar::EntryType::Regular), ("link", tar::EntryType::Symlink)] {
        let (parent, mut header) = (tempfile::tempdir().unwrap(), tar::Header::new_gnu());
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_cksum();
        let error = bundle::unpack(header.as_bytes().as_slice(), &parent.path().join("target")).unwrap_err();
        assert!(error.to_string().contains(name), "{error}");
        assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 0);
    }
}
