//! The `weft-sim world` command, which runs a range of seeds and prints the failures and aggregate statistics.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use clap::Args;
use weft_proto::clock::{Clock as _, SystemClock};
use weft_sim::cluster::{ClusterReport, FaultCounts, run_seeds};

#[derive(Args)]
pub(crate) struct WorldArguments {
    /// Seeds to run, as FROM..TO; TO is not included.
    #[arg(long, value_parser = parse_seeds, default_value = "0..100")]
    seeds: Range<u64>,
    /// Simulated seconds with faults, for each seed.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Print a line for each seed.
    #[arg(long)]
    verbose: bool,
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let parts = text.split_once("..");
    let numbers = parts.and_then(|(from, to)| Some((from.parse().ok()?, to.parse().ok()?)));
    match numbers {
        Some((from, to)) if from < to => Ok(from..to),
        _ => Err("must be two numbers, the lower one first: 0..100".to_owned()),
    }
}

/// Runs the requested seeds and prints a summary.
///
/// # Errors
/// Fails if any seed fails.
pub(crate) fn run(args: &WorldArguments) -> anyhow::Result<()> {
    let clock = SystemClock::new();
    let results = Mutex::new(BTreeMap::new());
    run_seeds(
        args.seeds.clone(),
        Duration::from_secs(args.seconds),
        |seed, result| {
            match &result {
                Err(why) => println!(
                    "seed {seed} failed: {why}\n  replay: weft-sim world --seeds {seed}..{} --seconds {}",
                    seed + 1,
                    args.seconds
                ),
                Ok(report) if args.verbose => println!("seed {seed}: {report:?}"),
                Ok(_) => {}
            }
            let mut results = results
                .lock()
                .unwrap_or_else(|poisoned| poisoned.into_inner());
            results.insert(seed, result.ok());
        },
    );
    let results = results
        .into_inner()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    let took = clock.monotonic().as_secs_f64();
    let passed: Vec<&ClusterReport> = results.values().flatten().collect();
    let failures = results.len() - passed.len();
    let hours = passed
        .iter()
        .map(|it| it.simulated.as_secs_f64())
        .sum::<f64>()
        / 3_600.0;
    let mut trace = DefaultHasher::new();
    passed.iter().for_each(|it| it.trace.hash(&mut trace));
    let sum = |counter: fn(&ClusterReport) -> u64| passed.iter().map(|it| counter(it)).sum::<u64>();
    let mut faults = FaultCounts::default();
    passed.iter().for_each(|it| faults += it.faults);
    println!(
        "{} seeds in {took:.0} s ({:.1}/s), {hours:.2} simulated hours, {failures} failures, trace {:016x}",
        results.len(),
        results.len() as f64 / took,
        trace.finish()
    );
    println!(
        "  {} commits, {} operations and {} locks checked, {} keys undecided",
        sum(|it| it.commits),
        sum(|it| it.operations),
        sum(|it| it.lock_holds),
        sum(|it| it.undecided_keys),
    );
    println!("  {} faults: {faults:?}", faults.total());
    anyhow::ensure!(failures == 0, "{failures} seeds failed");
    Ok(())
}
