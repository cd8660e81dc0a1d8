//! Cluster shapes: the number of workers, and the threads and memory of each. No result may depend on the shape.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use crate::cluster::{Cluster, Setup};
use crate::process::{Outcome, Sheaf};

/// A memory size at which queries use sort-merge joins and shuffle rows in small batches.
const LITTLE: &str = "64MiB";
/// A memory size at which queries use hash joins with up to eight threads.
const AMPLE: &str = "4GiB";

/// The size of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    /// The number of workers.
    pub workers: usize,
    /// The number of threads per worker.
    pub threads: u32,
    /// The memory per worker.
    pub memory: String,
}

impl Shape {
    /// Returns shapes with 1, 2, 3 and 5 workers. Threads and memory vary too, so that four runs cover every value of
    /// interest.
    pub fn all() -> [Self; 4] {
        [(1, 8, AMPLE), (2, 1, LITTLE), (3, 2, AMPLE), (5, 1, AMPLE)].map(Self::of)
    }

    /// Returns two shapes, with one and three workers, that also differ in threads and memory.
    pub fn two() -> [Self; 2] {
        [(1, 2, LITTLE), (3, 1, AMPLE)].map(Self::of)
    }

    /// Returns every combination of the given worker counts, thread counts and memory sizes.
    pub fn each(workers: &[usize], threads: &[u32], memory: &[String]) -> Vec<Self> {
        let mut shapes = Vec::new();
        for memory in memory {
            for &threads in threads {
                shapes.extend(workers.iter().map(|&workers| Self::of((workers, threads, memory))));
            }
        }
        shapes
    }

    fn of((workers, threads, memory): (usize, u32, &str)) -> Self {
        Self { workers, threads, memory: memory.to_owned() }
    }

    /// Starts a standalone cluster of this shape.
    pub fn start_cluster(&self, program: &Path) -> Cluster {
        let Self { workers, threads, memory } = self.clone();
        Cluster::start(program, Setup { workers, threads, memory, ..Setup::default() })
    }

    /// Runs a command that starts an embedded cluster, with the flags for this shape.
    pub fn run(&self, sheaf: &Sheaf, arguments: &[&str]) -> Outcome {
        let (workers, threads) = (self.workers.to_string(), self.threads.to_string());
        let shape = ["--workers", &workers, "--threads", &threads, "--memory", &self.memory];
        sheaf.run(&[arguments, &shape].concat())
    }

    /// Runs `sheaf run FILE` with this shape and asserts that it succeeds.
    #[track_caller]
    pub fn run_job(&self, sheaf: &Sheaf, file: &str, store: &str, more: &[&str]) -> Outcome {
        let run = ["run", file, "--store", store, "-o", "json", "--quiet"];
        self.run(sheaf, &[&run, more].concat()).succeeded()
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--workers {} --threads {} --memory {}", self.workers, self.threads, self.memory)
    }
}

impl FromStr for Shape {
    type Err = String;

    /// Parses the flags that [`fmt::Display`] prints.
    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("invalid cluster shape `{text}`: expected `--workers N --threads N --memory SIZE`");
        let words: Vec<&str> = text.split_whitespace().collect();
        let ["--workers", workers, "--threads", threads, "--memory", memory] = words[..] else { return Err(invalid()) };
        Ok(Self::of((workers.parse().map_err(|_| invalid())?, threads.parse().map_err(|_| invalid())?, memory)))
    }
}
