//! The `weft-chaos` binary, which tests a weft build under faults. It re-executes itself in private namespaces that are
//! destroyed on exit.
//!
//! Exit codes: 0 if no violation was found, 1 for a violation, 2 for a usage error or a missing tool, 3 if the test
//! could not run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Parser, ValueEnum, value_parser};
use weft_chaos::checker::{KeyVerdict, SEARCH_LIMIT, check_key};
use weft_chaos::history::KvOperation;
use weft_chaos::{ChaosPlan, FaultKind, FaultLengths, RATE_MAX, is_installed, run};

/// Environment variable that marks the re-executed process inside the namespaces.
const INSIDE: &str = "WEFT_CHAOS_INSIDE_NAMESPACES";
const VIOLATION: u8 = 1;
const WRONG_USE: u8 = 2;
const NOT_RUN: u8 = 3;
const INTERRUPTED: i32 = 130;
/// Required programs and the Debian packages that provide them.
const TOOLS: [(&str, &str); 4] = [
    ("unshare", "util-linux"),
    ("mount", "mount"),
    ("ip", "iproute2"),
    ("nft", "nftables"),
];

/// Runs a cluster of weft servers under faults, and checks that what its clients see is linearizable.
#[derive(Parser)]
#[command(name = "weft-chaos")]
struct ChaosArguments {
    /// The weft program to test.
    #[arg(long, value_name = "PROGRAM", required_unless_present = "check")]
    weft: Option<PathBuf>,
    /// Only check a history that other clients have recorded: a JSON object with the operations of each key.
    #[arg(long, value_name = "FILE", conflicts_with = "weft")]
    check: Option<PathBuf>,
    /// Number of servers: 3 or 5.
    #[arg(long, default_value = "3", value_parser = parse_servers)]
    servers: u8,
    /// How long new histories begin.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=1_440))]
    minutes: u64,
    /// Seconds with faults in each history.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=60))]
    history_seconds: u64,
    /// Seed of the faults and of the clients' choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Kinds of faults. Default: all that this machine can inject. Delay needs netem in the kernel, or the packages
    /// vde-switch and vde-wirefilter; skew needs the package libfaketime.
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<FaultKind>,
    /// Maximum length of a pause, in seconds. Long ones are rare.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=600))]
    pause_seconds: u64,
    /// Requests per second.
    #[arg(long, default_value_t = 600, value_parser = value_parser!(u32).range(1..=i64::from(RATE_MAX)))]
    rate: u32,
    /// Set performance.lease_reads on the servers.
    #[arg(long)]
    lease_reads: bool,
    /// Folder for the servers' data while they run.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
    /// Format of the counts at the end.
    #[arg(short, long, value_enum, default_value_t = ReportFormat::Text)]
    output: ReportFormat,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ReportFormat {
    Text,
    Json,
}

fn parse_servers(text: &str) -> Result<u8, String> {
    match text {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("must be 3 or 5".into()),
    }
}

fn main() -> ExitCode {
    let arguments = ChaosArguments::parse();
    let result = if let Some(file) = &arguments.check {
        check_file(file)
    } else if std::env::var_os(INSIDE).is_some() {
        exit_with_parent();
        run_plan(&arguments)
    } else {
        start_in_namespaces(&arguments)
    };
    result.unwrap_or_else(|cause| {
        eprintln!("error: {cause:#}");
        ExitCode::from(NOT_RUN)
    })
}

fn check_file(file: &Path) -> Result<ExitCode> {
    let text = std::fs::read(file).with_context(|| format!("read {}", file.display()))?;
    let history: BTreeMap<String, Vec<KvOperation>> =
        serde_json::from_slice(&text).with_context(|| format!("parse {}", file.display()))?;
    let mut code = 0;
    for (key, operations) in &history {
        match check_key(operations, SEARCH_LIMIT) {
            KeyVerdict::Linearizable => {
                println!("{key}: {} operations are linearizable", operations.len())
            }
            KeyVerdict::Violated(violation) => {
                println!("{key}: {violation}");
                code = VIOLATION;
            }
            KeyVerdict::Undecided => {
                println!("{key}: the search has reached its limit");
                if code == 0 {
                    code = NOT_RUN;
                }
            }
        }
    }
    Ok(ExitCode::from(code))
}

/// Returns an error message if the weft binary or a required tool is missing.
fn obstacle(arguments: &ChaosArguments) -> Option<String> {
    if let Some(weft) = arguments.weft.as_ref().filter(|weft| !weft.is_file()) {
        return Some(format!("there is no program {}", weft.display()));
    }
    let missing = TOOLS.iter().find(|(tool, _)| !is_installed(tool));
    missing.map(|(tool, package)| format!("{tool} is missing; the package {package} has it"))
}

/// Returns the requested fault kinds, or all kinds that this host supports if `named` is empty.
///
/// # Errors
/// Fails if a requested kind is not supported on this host.
fn choose_faults(named: &[FaultKind]) -> Result<Vec<FaultKind>, String> {
    let kinds = match named {
        [] => FaultKind::value_variants(),
        _ => named,
    };
    let mut possible = Vec::new();
    for kind in kinds {
        match kind.missing() {
            None => possible.push(*kind),
            Some(needed) if named.is_empty() => {
                eprintln!("The fault {kind} is left out, because it needs {needed}.");
            }
            Some(needed) => return Err(format!("the fault {kind} needs {needed}")),
        }
    }
    Ok(possible)
}

fn start_in_namespaces(arguments: &ChaosArguments) -> Result<ExitCode> {
    if let Some(obstacle) = obstacle(arguments) {
        eprintln!("error: {obstacle}");
        return Ok(ExitCode::from(WRONG_USE));
    }
    let mut unshare = match weft_harness::netns::unshare() {
        Ok(command) => command,
        Err(cause) => {
            eprintln!("error: {cause}");
            return Ok(ExitCode::from(WRONG_USE));
        }
    };
    let mut inside = unshare
        .arg(std::env::current_exe().context("find this program")?)
        .args(std::env::args_os().skip(1))
        .env(INSIDE, "1")
        .stdin(Stdio::piped())
        .spawn()
        .context("start unshare")?;
    // Keep the child's stdin open until this process exits. See `exit_with_parent`.
    let _input = inside.stdin.take();
    let status = inside.wait().context("wait for unshare")?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(ExitCode::from(code.unwrap_or(NOT_RUN)))
}

/// Exits this process when its parent exits for any reason. This also kills all servers, because this process is PID 1
/// of their namespace.
fn exit_with_parent() {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(INTERRUPTED);
    });
}

fn run_plan(arguments: &ChaosArguments) -> Result<ExitCode> {
    let faults = match choose_faults(&arguments.faults) {
        Ok(faults) => faults,
        Err(obstacle) => {
            eprintln!("error: {obstacle}");
            return Ok(ExitCode::from(WRONG_USE));
        }
    };
    let plan = ChaosPlan {
        weft: arguments
            .weft
            .as_ref()
            .context("--weft is missing")?
            .canonicalize()?,
        servers: arguments.servers,
        length: Duration::from_secs(60 * arguments.minutes),
        history: Duration::from_secs(arguments.history_seconds),
        fault_lengths: FaultLengths {
            pause: Duration::from_secs(arguments.pause_seconds),
            other: Duration::from_secs(5),
        },
        seed: arguments.seed,
        faults,
        rate: arguments.rate,
        lease_reads: arguments.lease_reads,
        data: arguments.data.clone(),
    };
    let is_json = arguments.output == ReportFormat::Json;
    let report = run(&plan, |history| {
        if is_json {
            eprintln!("{history}")
        } else {
            println!("{history}")
        }
    })?;
    if is_json {
        println!("{:#}", report.to_json())
    } else {
        println!("\n{report}")
    }
    if report.violations.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    let name = format!("weft-chaos-seed-{}", plan.seed);
    let text = format!("{plan:#?}\n\n{}", report.violations.join("\n\n"));
    write_file(&format!("{name}.txt"), &text)?;
    write_file(&format!("{name}.log"), &report.logs)?;
    eprintln!("error: there are violations: see {name}.txt, and {name}.log of the servers");
    Ok(ExitCode::from(VIOLATION))
}

fn write_file(name: &str, text: &str) -> Result<()> {
    std::fs::write(name, text).with_context(|| format!("write {name}"))
}
