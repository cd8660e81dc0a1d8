//! Fuzzes Sheaf's parsers: `cargo run -p sheaf-tests --features tools --bin fuzz -- --seconds 600`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use sheaf_tests::fuzz::{FuzzTarget, TARGETS, run_with_fixed_stack, supervisor};

const USAGE: &str = "usage: fuzz [--target NAME] [--seconds N] [--seed N] [--save FOLDER] [--replay FILE]

  --target NAME   the parser to fuzz (default: each in turn)
  --seconds N     how long to fuzz each target (default 60)
  --seed N        the seed of the mutations (default 1)
  --save FOLDER   store each failing input in FOLDER/NAME; the tests replay the inputs in tests/fuzz
  --replay FILE   parse one saved input with --target, and print the outcome";

struct FuzzOptions {
    targets: Vec<FuzzTarget>,
    duration: Duration,
    seed: u64,
    save: Option<PathBuf>,
    replay: Option<PathBuf>,
    /// The working directory, if this process is a child of the supervisor.
    child: Option<PathBuf>,
}

fn main() -> ExitCode {
    match parse_arguments(std::env::args().skip(1)).and_then(|options| run(&options)) {
        Ok(failures) => ExitCode::from(u8::from(failures > 0)),
        Err(message) => {
            eprintln!("{message}\n{USAGE}\n\ntargets: {}", TARGETS.map(|target| target.name).join(", "));
            ExitCode::from(2)
        }
    }
}

/// Returns the number of failures.
fn run(options: &FuzzOptions) -> Result<u64, String> {
    let mut failures = 0;
    for target in &options.targets {
        if let Some(path) = &options.replay {
            let input = std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
            match run_with_fixed_stack(|| (target.open)()(&input)) {
                Ok(()) => println!("{}: accepted", target.name),
                Err(message) => println!("{}: rejected: {message:.500}", target.name),
            }
        } else if let Some(folder) = &options.child {
            supervisor::run_child(target, options.seed, options.duration, folder);
        } else {
            let report = supervisor::supervise(target, options.seed, options.duration, options.save.as_deref());
            println!("{}: {report}", target.name);
            failures += report.failures;
        }
    }
    Ok(failures)
}

fn parse_arguments(mut words: impl Iterator<Item = String>) -> Result<FuzzOptions, String> {
    let duration = Duration::from_secs(60);
    let mut options = FuzzOptions { targets: TARGETS.to_vec(), duration, seed: 1, save: None, replay: None, child: None };
    while let Some(word) = words.next() {
        let value = words.next().ok_or_else(|| format!("{word} needs a value"))?;
        let number = || value.parse::<u64>().map_err(|_| format!("{word}: `{value}` is not a number"));
        match word.as_str() {
            "--target" => {
                let target = TARGETS.into_iter().find(|target| target.name == value);
                options.targets = vec![target.ok_or_else(|| format!("unknown target `{value}`"))?];
            }
            "--seconds" => options.duration = Duration::from_secs(number()?),
            "--seed" => options.seed = number()?,
            "--save" => options.save = Some(PathBuf::from(&value)),
            "--replay" => options.replay = Some(PathBuf::from(&value)),
            "--child" => options.child = Some(PathBuf::from(&value)),
            _ => return Err(format!("unknown argument `{word}`")),
        }
    }
    Ok(options)
}
