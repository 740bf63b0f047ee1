//! Command-line interface: selects the binaries, the test families and the report format.
//!
//! Exit codes: 0 if all responses match or differ in known ways; 1 for a mismatch, an aborted family or an unused known
//! difference; 2 if the run could not start.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, anyhow, bail};
use clap::{Parser, ValueEnum};

use crate::compare::compare;
use crate::differences::{self, Difference, explain};
use crate::report::{Counts, Mismatch, Report};
use crate::runner::{ScenarioTarget, run_scenario};
use crate::script::{self, Family, TestScenario};
use crate::side::{Recipe, Side};
use crate::stopwatch::Stopwatch;

/// Sends the same requests to Consul 1.8.7 and to weft and compares the answers.
#[derive(Debug, Parser)]
struct Arguments {
    /// The weft binary.
    #[arg(long, required_unless_present = "self_test")]
    weft: Option<PathBuf>,
    /// The Consul 1.8.7 binary [default: where tools/setup-peers.sh unpacks it].
    #[arg(long)]
    consul: Option<PathBuf>,
    /// Consul on both sides and no known differences: proves the normaliser. Must be 0 mismatches.
    #[arg(long = "self", conflicts_with = "weft")]
    self_test: bool,
    /// Families played at the same time, each on addresses of its own (two more for each).
    #[arg(short, long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=8))]
    jobs: u8,
    /// Ask agents that are no servers, on both sides, with a server behind each (on the address 256 further).
    #[arg(long)]
    through_client: bool,
    /// Also print what Consul answered to every step, for authors of cases and of weft.
    #[arg(long)]
    show: bool,
    /// Only the stories whose `family/story` contains this text (unused known differences are then no error).
    #[arg(long)]
    filter: Option<String>,
    /// Form of the report on stdout; progress goes to stderr.
    #[arg(short, long, value_enum, default_value = "text")]
    output: Form,
    /// Loopback address of the Consul side, on the standard ports.
    #[arg(long, default_value = "127.0.0.11")]
    consul_addr: IpAddr,
    /// Loopback address of the weft side, on the standard ports.
    #[arg(long, default_value = "127.0.0.12")]
    weft_addr: IpAddr,
    /// Folder of the case files.
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/cases"))]
    cases: PathBuf,
    /// The list of known differences.
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/differences.conf"))]
    differences: PathBuf,
    /// What is known beside them with `--through-client`.
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/differences-client.conf"))]
    client_differences: PathBuf,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Form {
    Text,
    Json,
}

pub(crate) fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    match run(&arguments) {
        Ok(report) => {
            match arguments.output {
                Form::Text => print!("{}", report.to_text()),
                Form::Json => println!("{:#}", report.to_json()),
            }
            Ok(if report.is_clean() {
                ExitCode::SUCCESS
            } else {
                ExitCode::from(1)
            })
        }
        Err(error) => {
            eprintln!("error: {error:#}");
            Ok(ExitCode::from(2))
        }
    }
}

fn run(arguments: &Arguments) -> Result<Report> {
    if !arguments.consul_addr.is_loopback()
        || !arguments.weft_addr.is_loopback()
        || arguments.consul_addr == arguments.weft_addr
    {
        bail!("--consul-addr and --weft-addr must be two loopback addresses");
    }
    let consul_binary = arguments.consul.clone().map_or_else(default_consul, Ok)?;
    let mut consul = Recipe::new("consul", &consul_binary, arguments.consul_addr)?;
    let mut weft = Recipe::new(
        "weft",
        arguments.weft.as_ref().unwrap_or(&consul_binary),
        arguments.weft_addr,
    )?;
    consul.through_client = arguments.through_client;
    weft.through_client = arguments.through_client;
    if consul.version != "1.8.7" {
        bail!(
            "{} is Consul {}; the cases are written against 1.8.7 (tools/setup-peers.sh)",
            consul.binary.display(),
            consul.version
        );
    }
    let known = if arguments.self_test {
        Vec::new()
    } else {
        let mut known = known_in(&arguments.differences)?;
        if arguments.through_client {
            known.extend(known_in(&arguments.client_differences)?);
        }
        known
    };
    let families = load(arguments)?;
    let next = AtomicUsize::new(0);
    let results = Mutex::new((known, Report::default()));
    std::thread::scope(|scope| {
        for worker in 0..arguments
            .jobs
            .min(u8::try_from(families.len()).unwrap_or(u8::MAX))
        {
            let next = &next;
            let results = &results;
            let families = &families;
            let recipes = [consul.moved(2 * worker), weft.moved(2 * worker)];
            scope.spawn(move || {
                while let Some(family) = families.get(next.fetch_add(1, Ordering::Relaxed)) {
                    eprintln!(
                        "playing {} ({} stories)",
                        family.name,
                        family.scenarios.len()
                    );
                    if let Err(error) = run_family(family, &recipes, results, arguments.show) {
                        let mut results = results.lock().expect("no worker panics");
                        results
                            .1
                            .broken
                            .push((family.name.clone(), format!("{error:#}")));
                    }
                }
            });
        }
    });
    let (known, mut report) = results.into_inner().expect("no worker panics");
    report.sort();
    // When running through a client agent, only `client-*` entries must be used, because entries written for a single
    // node may not apply.
    let counts = |d: &&Difference| {
        let always = d.id.starts_with("client-") && !d.id.starts_with("client-maybe-");
        !arguments.through_client || always
    };
    if arguments.filter.is_none() {
        report.too_few = report.shortfall();
        report.unused = known
            .iter()
            .filter(|d| d.used == 0 && !d.is_rare)
            .filter(counts)
            .map(|d| d.id.clone())
            .collect();
    }
    Ok(report)
}

fn known_in(path: &Path) -> Result<Vec<Difference>> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    differences::parse(&text).with_context(|| path.display().to_string())
}

fn default_consul() -> Result<PathBuf> {
    let peers = match (std::env::var_os("PEERS"), std::env::var_os("HOME")) {
        (Some(peers), _) => PathBuf::from(peers),
        (None, Some(home)) => PathBuf::from(home).join(".cache/weft-peers"),
        (None, None) => bail!("neither PEERS nor HOME is set: say --consul PATH"),
    };
    Ok(peers.join("consul/usr/bin/consul"))
}

/// Loads all families in file name order, keeping only the scenarios that match the filter.
fn load(arguments: &Arguments) -> Result<Vec<Family>> {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(&arguments.cases)
        .with_context(|| arguments.cases.display().to_string())?
        .filter_map(|entry| entry.ok().map(|e| e.path()))
        .filter(|path| path.extension().is_some_and(|e| e == "case"))
        .collect();
    paths.sort();
    let mut families = Vec::new();
    for path in paths {
        let name = path
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let mut family = script::parse(&name, &std::fs::read_to_string(&path)?)?;
        if let Some(filter) = &arguments.filter {
            family
                .scenarios
                .retain(|scenario| format!("{name}/{}", scenario.name).contains(filter.as_str()));
        }
        if !family.scenarios.is_empty() {
            families.push(family);
        }
    }
    if families.is_empty() {
        bail!("no story to run below {}", arguments.cases.display());
    }
    Ok(families)
}

/// The list of known differences and the report, shared by the workers.
type SharedResults = Mutex<(Vec<Difference>, Report)>;

fn run_family(
    family: &Family,
    recipes: &[Recipe; 2],
    results: &SharedResults,
    show: bool,
) -> Result<()> {
    let clock = Stopwatch::start();
    let started = std::thread::scope(|scope| {
        let handles = recipes
            .each_ref()
            .map(|recipe| scope.spawn(move || Side::start(recipe, family)));
        handles.map(|handle| handle.join().expect("starting a side does not panic"))
    });
    let [consul, weft] = started;
    let mut sides = [consul?, weft?];
    let mut counts = Counts {
        family: family.name.clone(),
        scenarios: family.scenarios.len(),
        ..Counts::default()
    };
    let mut ended = Ok(());
    let mut of_weft = Vec::new();
    for scenario in &family.scenarios {
        let outcomes = std::thread::scope(|scope| {
            let handles = sides.each_mut().map(|side| {
                scope.spawn(move || run_scenario(ScenarioTarget::of(side), Some(side), scenario))
            });
            handles.map(|handle| handle.join().expect("playing a story does not panic"))
        });
        let mut results = results.lock().expect("no worker panics");
        let (known, report) = &mut *results;
        compare_outcomes(family, scenario, &outcomes, known, &mut counts, report);
        if show {
            print_outcomes(family, scenario, &outcomes[0]);
        }
        let [_, outcomes] = outcomes;
        of_weft.push(outcomes);
        if let Some(side) = sides
            .iter_mut()
            .find_map(|side| (!side.alive()).then_some(side))
        {
            ended = Err(anyhow!(
                "{} ended during `{}`:\n{}",
                side.recipe.label,
                scenario.name,
                side.log_tail()
            ));
            break;
        }
    }
    counts.seconds = clock.elapsed().as_secs_f64();
    drop(sides);
    if ended.is_ok() && counts.mismatches > 0 {
        ended = confirm_mismatches(family, &recipes[0], of_weft, results, &mut counts);
    }
    results
        .lock()
        .expect("no worker panics")
        .1
        .counts
        .push(counts);
    ended
}

/// Reruns the family against Consul and keeps only the mismatches that recur, because Consul is not fully deterministic
/// (e.g. right after startup). weft is not rerun.
fn confirm_mismatches(
    family: &Family,
    consul: &Recipe,
    of_weft: Vec<Vec<serde_json::Value>>,
    results: &SharedResults,
    counts: &mut Counts,
) -> Result<()> {
    eprintln!("playing {} on Consul again", family.name);
    let mut side = Side::start(consul, family)?;
    let mut again = Report::default();
    for (scenario, of_weft) in family.scenarios.iter().zip(of_weft) {
        let outcomes = [
            run_scenario(ScenarioTarget::of(&side), Some(&mut side), scenario),
            of_weft,
        ];
        let known = &mut results.lock().expect("no worker panics").0;
        compare_outcomes(
            family,
            scenario,
            &outcomes,
            known,
            &mut Counts::default(),
            &mut again,
        );
    }
    let mismatches = &mut results.lock().expect("no worker panics").1.mismatches;
    let is_gone = |first: &mut Mismatch| {
        first.family == family.name
            && again
                .mismatches
                .iter()
                .all(|second| second.line != first.line)
    };
    for gone in mismatches.extract_if(.., is_gone) {
        eprintln!(
            "{}, line {}: Consul's second answer is weft's",
            gone.family, gone.line
        );
        counts.mismatches -= 1;
    }
    Ok(())
}

fn print_outcomes(family: &Family, scenario: &TestScenario, outcomes: &[serde_json::Value]) {
    println!("== {} / {}", family.name, scenario.name);
    for (step, outcome) in scenario.steps.iter().zip(outcomes) {
        println!("{}\n    {outcome}", step.text);
    }
}

/// Compares the outcomes of one scenario and records each difference as either known or a mismatch.
pub(crate) fn compare_outcomes(
    family: &Family,
    scenario: &TestScenario,
    [consul, weft]: &[Vec<serde_json::Value>; 2],
    known: &mut [Difference],
    counts: &mut Counts,
    report: &mut Report,
) {
    for (step, (ours, theirs)) in scenario.steps.iter().zip(consul.iter().zip(weft)) {
        counts.steps += 1;
        report.distinct.count(step);
        let mut deltas = compare(ours, theirs);
        // Report a step that failed on both sides as a mismatch, because it would otherwise pass without testing
        // anything.
        if deltas.is_empty() && (ours.get("failed").is_some() || ours.get("until").is_some()) {
            deltas.push(crate::compare::Delta {
                path: "both failed".to_owned(),
                consul: ours.to_string(),
                weft: theirs.to_string(),
            });
        }
        let found = deltas.len();
        deltas.retain(|delta| explain(known, &step.text, delta).is_none());
        counts.known += found - deltas.len();
        if !deltas.is_empty() {
            counts.mismatches += 1;
            let family = family.name.clone();
            let scenario = scenario.name.clone();
            report.mismatches.push(Mismatch {
                family,
                scenario,
                line: step.line,
                step: step.text.clone(),
                deltas,
            });
        }
    }
}
