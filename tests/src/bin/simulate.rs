//! Command line of the deterministic simulation. It runs one seed, optionally with its trace, or many seeds in parallel
//! with a summary table.

use std::process::ExitCode;
use std::time::Instant;

use sheaf_tests::simulation::{SimMutation, run_seed, run_seeds};

const USAGE: &str = "usage: simulate --seed N [--trace] [--mutation NAME]
       simulate --seeds COUNT [--first N] [--threads N] [--mutation NAME]

  --seed N          run this seed
  --trace           print every line of its trace
  --seeds COUNT     run COUNT seeds, starting at --first (default 1)
  --threads N       number of threads (default: one per core)
  --mutation NAME   inject a deliberate bug; `list` prints the available mutations";

#[derive(Default)]
struct SimulateArguments {
    seed: Option<u64>,
    trace: bool,
    seeds: Option<u64>,
    first: Option<u64>,
    threads: Option<usize>,
    mutation: Option<SimMutation>,
}

fn main() -> ExitCode {
    match parse_arguments(std::env::args().skip(1)) {
        Ok(arguments) => simulate(&arguments),
        Err(message) => {
            eprintln!("{message}");
            ExitCode::from(2)
        }
    }
}

fn parse_arguments(mut words: impl Iterator<Item = String>) -> Result<SimulateArguments, String> {
    let mut arguments = SimulateArguments::default();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("{word} needs a value\n{USAGE}"));
        match word.as_str() {
            "--trace" => arguments.trace = true,
            "--seed" => arguments.seed = Some(parse_number(&word, &value()?)?),
            "--seeds" => arguments.seeds = Some(parse_number(&word, &value()?)?),
            "--first" => arguments.first = Some(parse_number(&word, &value()?)?),
            "--threads" => arguments.threads = Some(parse_number(&word, &value()?)?),
            "--mutation" => arguments.mutation = Some(parse_mutation(&value()?)?),
            _ => return Err(format!("unknown argument `{word}`\n{USAGE}")),
        }
    }
    if arguments.seed.is_some() == arguments.seeds.is_some() {
        return Err(format!("specify either --seed or --seeds\n{USAGE}"));
    }
    Ok(arguments)
}

fn parse_number<T: std::str::FromStr>(option: &str, text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("{option}: `{text}` is not a non-negative integer"))
}

fn parse_mutation(name: &str) -> Result<SimMutation, String> {
    SimMutation::from_name(name).ok_or_else(|| {
        let names: Vec<&str> = SimMutation::ALL.into_iter().map(SimMutation::name).collect();
        format!("unknown mutation `{name}`; expected one of: {}", names.join(", "))
    })
}

fn simulate(arguments: &SimulateArguments) -> ExitCode {
    let began = Instant::now();
    let failed = match arguments.seed {
        Some(seed) => {
            let verdict = run_seed(seed, arguments.mutation, arguments.trace);
            println!("seed {seed} ({}): {} lines, trace hash {:016x}", verdict.profile, verdict.lines, verdict.hash);
            println!("{:#?}", verdict.counts);
            verdict.failure.into_iter().collect()
        }
        None => {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            let threads = arguments.threads.unwrap_or(cores);
            let seeds = arguments.seeds.unwrap_or(0);
            let summary = run_seeds(arguments.first.unwrap_or(1), seeds, threads, arguments.mutation);
            print!("{summary}");
            println!("  {:<40} {:>14.1}", "elapsed seconds", began.elapsed().as_secs_f64());
            summary.failures
        }
    };
    for failure in &failed {
        println!("\n{failure}");
    }
    ExitCode::from(u8::from(!failed.is_empty()))
}
