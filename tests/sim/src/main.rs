//! Prints measurements of a simulated gossip pool, together with the seed. `--results` also appends them to a file.
//! `weft-sim world` simulates server clusters.

mod world_command;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Parser, Subcommand};
use weft_sim::scenario;

/// Measures a simulated gossip pool.
#[derive(Parser)]
#[command(name = "weft-sim", args_conflicts_with_subcommands = true)]
struct SimArguments {
    #[command(subcommand)]
    command: Option<SimCommand>,
    /// Number of agents in the pool.
    #[arg(long, default_value_t = 1_000)]
    agents: u64,
    /// Seed of the simulation; the same seed gives the same figures.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of joins and failures to measure.
    #[arg(long, default_value_t = 50)]
    samples: usize,
    /// Simulated minutes with 2 % packet loss, and again as many with unhealthy agents.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// Measure only the effect of unhealthy agents.
    #[arg(long)]
    only_ill: bool,
    /// File to append the figures to, as Markdown.
    #[arg(long)]
    results: Option<PathBuf>,
    /// Title of the appended section.
    #[arg(long, default_value = "Simulated pools")]
    title: String,
}

#[derive(Subcommand)]
enum SimCommand {
    /// Runs clusters of servers with faults, one for each seed, and checks them.
    World(world_command::WorldArguments),
    /// Replaces all machines of a fleet once a day, and prints the size of the state.
    Fleet {
        /// Number of machines.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(2..=10_000))]
        machines: u32,
        /// Number of replacements.
        #[arg(long, default_value_t = 30)]
        replacements: u32,
    },
}

const COLUMNS: &str = "| row | figures | goal |\n|---|---|---|\n";

fn main() -> anyhow::Result<()> {
    let args = SimArguments::parse();
    if let Some(SimCommand::World(world)) = &args.command {
        return world_command::run(world);
    }
    if let Some(SimCommand::Fleet {
        machines,
        replacements,
    }) = args.command
    {
        let mut fleet = weft_sim::fleet::SimulatedFleet::start(args.seed, machines)?;
        for replacement in 1..=replacements {
            println!("{replacement}: {:?}", fleet.replace()?);
        }
        return Ok(());
    }
    let mut rows = String::new();
    if !args.only_ill {
        joins_and_failures(&args, &mut rows)?;
        loss(&args, &mut rows);
    }
    gray_failures(&args, &mut rows);
    if let Some(path) = &args.results {
        let section = format!(
            "\n## {}\n\n`weft-sim --agents {} --seed {} --samples {} --minutes {}`\n\n{COLUMNS}{rows}",
            args.title, args.agents, args.seed, args.samples, args.minutes
        );
        let mut file = std::fs::OpenOptions::new()
            .append(true)
            .create(true)
            .open(path)
            .context("cannot open the results file")?;
        file.write_all(section.as_bytes())
            .context("cannot write the results file")?;
    }
    Ok(())
}

fn row(rows: &mut String, name: &str, results: &str, goal: &str) {
    if rows.is_empty() {
        print!("{COLUMNS}");
    }
    let line = format!("| {name} | {results} | {goal} |");
    println!("{line}");
    let _ = writeln!(rows, "{line}");
}

fn format_percentiles(mut of: Vec<Duration>) -> String {
    of.sort();
    let at = |share| scenario::percentile(&of, share).as_secs_f64();
    format!("p50 {:.2} s, p99 {:.2} s", at(0.5), at(0.99))
}

fn joins_and_failures(args: &SimArguments, rows: &mut String) -> anyhow::Result<()> {
    let mut world = scenario::pool(args.seed, args.agents, |_| {});
    let idle = scenario::measure_traffic(&mut world, Duration::from_secs(120));
    row(
        rows,
        "idle traffic of an agent",
        &format!(
            "sent {:.0} B/s, received {:.0} B/s, both {:.2} KB/s",
            idle.sent,
            idle.received,
            (idle.sent + idle.received) / 1_000.0
        ),
        "≤ 3 KB/s",
    );
    let mut joins = Vec::new();
    let mut known = Vec::new();
    let mut last = Vec::new();
    for _ in 0..args.samples {
        joins.push(scenario::join(&mut world, |_| {}).context("a join did not complete")?);
        let victim = scenario::random_agent(&mut world);
        let times = scenario::fail(&mut world, victim)
            .context("a failure was not detected by all agents")?;
        last.extend(times.last());
        known.extend(times);
        world.run(Duration::from_secs(5));
        scenario::clear_events(&mut world);
    }
    row(
        rows,
        "join until all see it and it sees all",
        &format_percentiles(joins),
        "p99 ≤ 3 s",
    );
    row(
        rows,
        "crash until the last agent says failed",
        &format_percentiles(last),
        "p50 ≤ 4 s, p99 ≤ 10 s",
    );
    row(
        rows,
        "crash until an agent says failed",
        &format_percentiles(known),
        "",
    );
    Ok(())
}

fn loss(args: &SimArguments, rows: &mut String) {
    let mut world = scenario::pool(args.seed, args.agents, |_| {});
    world.network.loss = 0.02;
    let traffic = scenario::measure_traffic(&mut world, Duration::from_secs(60 * args.minutes));
    let failed = scenario::reported_failures(&world, &BTreeSet::new()).len();
    let hours = args.agents as f64 * args.minutes as f64 / 60.0;
    row(
        rows,
        "false failures, 2 % loss",
        &format!("{failed} in {hours:.0} node-hours"),
        "≤ 1 in 1,000",
    );
    row(
        rows,
        "traffic of an agent, 2 % loss",
        &format!(
            "both {:.2} KB/s",
            (traffic.sent + traffic.received) / 1_000.0
        ),
        "≤ 3 KB/s",
    );
}

fn gray_failures(args: &SimArguments, rows: &mut String) {
    let mut world = scenario::pool(args.seed, args.agents, |_| {});
    world.network.loss = 0.02;
    let gray = scenario::measure_unhealthy(&mut world, Duration::from_secs(60 * args.minutes));
    row(
        rows,
        "false failures of healthy agents, one in 20 ill (starved, or 30 % loss), 2 % loss",
        &format!(
            "{} in {:.0} node-hours (of ill ones {})",
            gray.healthy_failed, gray.node_hours, gray.ill_failed
        ),
        "≤ 1 in 1,000",
    );
}
