//! A seeded mutation fuzzer for the parsers that Sheaf implements itself. A parser may accept or reject an input, but it must
//! not panic, abort or take very long.
//!
//! A target is one entry in [`TARGETS`]. The fuzzer has no coverage instrumentation. Instead, an input joins the
//! corpus when it produces a kind of error message that has not been seen, which leads later mutations past the first checks.
//! The same target and seed give the same inputs.

mod containers;
mod delimited;
mod http_body;
mod job_file;
mod json;
mod libsvm;
mod model_import;
mod mutate;
mod spark_parsers;
mod sql;
mod statement;
pub mod supervisor;
mod table_file;

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use tokio::runtime::Runtime;

use crate::simulation::rng::SeededRng;

/// All targets.
pub const TARGETS: [FuzzTarget; 13] = [
    delimited::TARGET,
    json::TARGET,
    libsvm::TARGET,
    job_file::TARGET,
    sql::TARGET,
    statement::TARGET,
    model_import::TARGET,
    http_body::TARGET,
    spark_parsers::JAVA_REGEX,
    spark_parsers::JAVA_TIME,
    spark_parsers::SPARK_JSON,
    containers::ORC,
    containers::EXCEL,
];

/// The stack size for parsing. It is well below that of the coordinator's threads, so that deep recursion shows up here
/// first.
const STACK_BYTES: usize = 16 << 20;
/// The maximum number of inputs in the corpus.
const MAX_CORPUS: usize = 2000;
/// The largest input that joins the corpus. Larger ones would slow down every input that is derived from them.
const MAX_CORPUS_BYTES: usize = 32 << 10;

/// Parses one input. An error is the message with which Sheaf rejected it. A bug is a panic.
pub type InputParser = Box<dyn FnMut(&[u8]) -> Result<(), String>>;

/// A parser, with the seed inputs and syntax fragments that the fuzzer needs for its format.
#[derive(Clone, Copy)]
pub struct FuzzTarget {
    /// The value of `--target`, and the name of the directory for its saved failures.
    pub name: &'static str,
    /// Returns valid inputs to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Fragments of the format's syntax, which mutations insert.
    tokens: &'static [&'static str],
    /// Sets up the parser.
    pub open: fn() -> InputParser,
}

/// Generates the inputs of one target.
pub struct InputGenerator {
    rng: SeededRng,
    tokens: &'static [&'static str],
    corpus: Vec<Vec<u8>>,
    seed_count: usize,
    messages: HashSet<String>,
}

impl InputGenerator {
    /// Starts from the target's seed inputs.
    pub fn new(target: &FuzzTarget, seed: u64) -> Self {
        let corpus = (target.seeds)();
        let rng = SeededRng::new(seed, target.name);
        Self { rng, tokens: target.tokens, seed_count: corpus.len(), corpus, messages: HashSet::new() }
    }

    /// Returns the next input. Half of all inputs derive directly from a seed input, because those get furthest into
    /// the parser.
    pub fn generate(&mut self) -> Vec<u8> {
        let candidates = if self.rng.chance(500) { self.seed_count } else { self.corpus.len() };
        let mut input = self.corpus[self.rng.below(candidates as u64) as usize].clone();
        let other = &self.corpus[self.rng.below(self.corpus.len() as u64) as usize];
        for _ in 0..1_u32 << self.rng.below(3) {
            mutate::mutate(&mut input, other, self.tokens, &mut self.rng);
        }
        input
    }

    /// Adds an input to the corpus if its error message is of a new kind.
    pub fn observe(&mut self, input: Vec<u8>, outcome: &Result<(), String>) {
        let Err(message) = outcome else { return };
        if input.len() <= MAX_CORPUS_BYTES && self.corpus.len() < MAX_CORPUS && self.messages.insert(classify_message(message)) {
            self.corpus.push(input);
        }
    }
}

/// Reduces a message to its first words, without quoted values, numbers and paths.
fn classify_message(message: &str) -> String {
    let words = message.split(['`', '"', '\'']).step_by(2).flat_map(str::split_whitespace);
    words.filter(|word| word.bytes().all(|byte| byte.is_ascii_lowercase())).take(8).collect()
}

/// Runs a function on a thread with a fixed stack size, and propagates its panic.
pub fn run_with_fixed_stack<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work).unwrap();
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns the entries of a directory of the repository, sorted by name. Returns an empty list if the directory is
/// missing.
pub fn list_repository_files(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(folder);
    let mut paths: Vec<PathBuf> = std::fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

fn copy_seeds(seeds: &[&[u8]]) -> Vec<Vec<u8>> {
    seeds.iter().map(|seed| seed.to_vec()).collect()
}

/// A temporary directory, object stores that may read only that directory, and a Tokio runtime.
struct ScratchStore {
    runtime: Runtime,
    stores: StoreRegistry,
    root: PathBuf,
    _folder: tempfile::TempDir,
}

impl ScratchStore {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let stores = StoreRegistry::new(StoreOptions { local_roots: vec![root.clone()], ..StoreOptions::default() }).unwrap();
        Self { runtime, stores, root, _folder: folder }
    }

    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Writes a file and returns its path.
    fn write(&self, name: &str, content: &[u8]) -> String {
        let path = self.root.join(name);
        std::fs::write(&path, content).unwrap();
        path.display().to_string()
    }
}
