//! Defines the command tree and parses the command line.
//!
//! This module also implements the commands that start a weft process or depend on the agent's crates, with one file
//! per command. All other commands are in `weft_cli`. The `agent` command only builds the configuration and passes it
//! to the run loop.
//!
//! See Consul docs, "Consul commands (CLI)".

pub(crate) mod agent;
mod agentless;
mod capture;
mod check;
mod completion;
mod connect;
mod consul_commands;
mod discover;
mod help;
mod man;
mod proxy;
mod recover;
mod settings_without_effect;
mod shorthands;
mod sidecar;
mod snapshot;
#[cfg(test)]
mod tests;
mod version;

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use weft_cli::failure::{CliFailure, CliResult};
use weft_cli::output::{self, OutputFormat, OutputStyle};
use weft_cli::{
    acl, acme, apply, argv, audit, ca, canary, catalog, changes, config, debug, edges, event,
    explain, force_leave, info, init, intention, join, join_token, keygen, keyring, kv, leave,
    lock, login, machine, maint, members, migrate, monitor, namespace, nodes, operator, peering,
    query, reload, revoke, rtt, run, services, session, status, tap, tls, validate, views, watch,
};

use version::ProgramName;

/// The action that `main` takes after the command line is parsed.
pub(crate) enum Invocation {
    /// Run an agent with this configuration.
    RunAgent(Box<agent::AgentStart>),
    /// Exit with this code. The command has already run or printed its error.
    Finished(ExitCode),
}

/// A service mesh for VMs and containers
#[derive(Parser)]
#[command(
    name = "weft",
    bin_name = "weft",
    version = weft_cli::WEFT_VERSION,
    disable_version_flag = true,
    disable_help_subcommand = true,
    max_term_width = 100
)]
struct CommandLine<C: Subcommand> {
    #[command(subcommand)]
    command: C,
}

// The subset of `TopLevelCommand` that starts long-running processes. These commands are parsed separately, because
// building the full command tree uses 3 MiB of memory that would remain resident.
#[derive(Subcommand)]
enum LongRunningCommand {
    Agent(agent::AgentArgs),
    Capture(capture::CaptureArgs),
    Connect(Box<connect::ConnectArgs>),
    Sidecar(agentless::SidecarArgs),
}

#[derive(Subcommand)]
enum TopLevelCommand {
    Acl(acl::AclArgs),
    Acme(acme::AcmeArgs),
    Agent(agent::AgentArgs),
    Apply(apply::ApplyArgs),
    Audit(audit::AuditArgs),
    Ca(ca::CaCommandArgs),
    Canary(canary::CanaryArgs),
    Capture(capture::CaptureArgs),
    Catalog(catalog::CatalogArgs),
    Changes(changes::ChangesArgs),
    Check(check::HealthCheckArgs),
    Completion(completion::CompletionArgs),
    Config(config::ConfigEntryArgs),
    Connect(connect::ConnectArgs),
    Containers(weft_cli::containers::ContainersArgs),
    Debug(debug::DebugArgs),
    Discover(discover::DiscoverArgs),
    Edges(edges::EdgesArgs),
    Event(event::EventArgs),
    Explain(explain::ExplainArgs),
    ForceLeave(force_leave::ForceLeaveArgs),
    Help(help::HelpArgs),
    Info(info::InfoArgs),
    Init(init::InitArgs),
    Intention(intention::IntentionArgs),
    Join(join::JoinArgs),
    JoinToken(join_token::JoinTokenArgs),
    Keygen(keygen::KeygenArgs),
    Keyring(keyring::KeyringArgs),
    Kv(kv::KvArgs),
    Leave(leave::LeaveArgs),
    Lock(lock::LockArgs),
    Login(login::LoginArgs),
    Logout(login::LogoutArgs),
    Machine(machine::MachineArgs),
    Maint(maint::MaintArgs),
    Man(man::ManArgs),
    Members(members::MembersArgs),
    Migrate(migrate::MigrateArgs),
    Monitor(monitor::MonitorArgs),
    Namespace(namespace::NamespaceArgs),
    Nodes(nodes::NodeListArgs),
    Operator(operator::OperatorArgs),
    Peering(peering::PeeringArgs),
    Proxy(proxy::ProxyCommandArgs),
    Query(query::QueryArgs),
    Recover(recover::RecoverArgs),
    Reload(reload::ReloadArgs),
    Revoke(revoke::RevokeArgs),
    Rtt(rtt::RttArgs),
    Run(run::RunArgs),
    Service(weft_cli::service::WindowsServiceArgs),
    Services(services::ServicesCommandArgs),
    Session(session::SessionArgs),
    Setup(weft_cli::setup::SetupArgs),
    Sidecar(agentless::SidecarArgs),
    Snapshot(snapshot::SnapshotArgs),
    Stat(edges::StatArgs),
    Status(status::ClusterStatusArgs),
    Tap(tap::TapArgs),
    Tls(tls::TlsArgs),
    Top(edges::TopArgs),
    Validate(validate::ValidateArgs),
    Version(version::VersionArgs),
    Views(views::ViewsArgs),
    Watch(watch::WatchArgs),
}

fn command() -> clap::Command {
    // Consul's `debug` command uses `-output` for the bundle path, so the output format is available only as `-o` and
    // `-format` there.
    let own_format = |debug: clap::Command| {
        debug.mut_arg("output", |form| form.visible_alias(None).long("format"))
    };
    argv::accept_go_booleans(root::<TopLevelCommand>().mut_subcommand("debug", own_format))
}

fn root<C: Subcommand>() -> clap::Command {
    // Use `-v` for the version flag, as Consul does, and keep clap's `-V` as an alias.
    let version = clap::Arg::new("version")
        .long("version")
        .short('v')
        .short_alias('V')
        .action(clap::ArgAction::Version)
        .help("Print version");
    CommandLine::<C>::command().arg(version)
}

/// Parses the command line and runs the command. For `weft agent`, returns the configuration instead of starting the
/// agent.
pub(crate) fn main(argv: impl Iterator<Item = std::ffi::OsString>) -> Invocation {
    let argv: Vec<String> = argv
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    if let Some(args) = proxy::proxy_process_args(&argv) {
        return Invocation::Finished(exit_code(
            proxy::run_proxy_process(&args),
            OutputFormat::Table,
        ));
    }
    if sidecar::is_called_envoy(&argv) {
        weft_base::platform::raise_open_file_limit();
        return Invocation::Finished(exit_code(sidecar::run(&argv[1..]), OutputFormat::Table));
    }
    let (mut command, argv) = prepare_parsing(argv);
    // Do not raise the open file limit for `lock`, `watch` and `run`. They need few files, and their child process
    // would inherit a limit that it may not expect.
    if !matches!(
        argv.get(1).map(String::as_str),
        Some("lock" | "watch" | "run")
    ) {
        weft_base::platform::raise_open_file_limit();
    }
    let program = ProgramName::of(&argv);
    let style = requested_style(&argv);
    style.select();
    let format = style.format();
    if let Some(autocomplete) = completion::AutocompleteAction::from_argv(&argv) {
        return Invocation::Finished(exit_code(autocomplete.perform(), format));
    }
    match parse_command_line(&mut command, &argv) {
        Ok(TopLevelCommand::Agent(args)) => match agent::start(args) {
            Ok(start) => Invocation::RunAgent(Box::new(start)),
            Err(failure) => Invocation::Finished(output::report_failure(&failure, format)),
        },
        Ok(verb) => Invocation::Finished(exit_code(run_command(verb, program), format)),
        Err(error)
            if error.kind() == ErrorKind::DisplayVersion && program == ProgramName::Consul =>
        {
            Invocation::Finished(exit_code(output::text(program.as_text()), format))
        }
        Err(error) if !error.use_stderr() => {
            // clap reports help and version output as errors. Print them to standard output.
            Invocation::Finished(exit_code(
                output::bytes(error.to_string().as_bytes()),
                format,
            ))
        }
        Err(error) => Invocation::Finished(print_usage_error(&error, &command, &argv, format)),
    }
}

/// Builds the command tree needed for `argv`, and rewrites `argv` into the syntax that clap expects.
fn prepare_parsing(argv: Vec<String>) -> (clap::Command, Vec<String>) {
    let mut command = command_for(&argv);
    let argv = shorthands::expand(&command, argv);
    // Override the top-level help, because clap would list all commands alphabetically.
    if argv.get(1).is_none_or(|word| word.starts_with('-')) {
        command = command.override_help(help::overview());
    }
    let argv = argv::normalize_flags(&command, argv);
    (command, argv)
}

/// Prints the error for an invalid command line.
fn print_usage_error(
    error: &clap::Error,
    root: &clap::Command,
    argv: &[String],
    format: OutputFormat,
) -> ExitCode {
    let mut message = error.to_string();
    if error.kind() == ErrorKind::InvalidSubcommand {
        if let Some(missing) = consul_commands::missing_command(root, argv) {
            return output::report_failure(&missing, format);
        }
        message = help::unknown_command_message(root, argv);
    }
    let failure = CliFailure::usage(if format == OutputFormat::Json {
        &message
    } else {
        message.trim_end()
    });
    output::report_failure(&failure, format)
}

/// Builds the command tree for `argv`. Long-running commands use a reduced tree to save memory.
fn command_for(argv: &[String]) -> clap::Command {
    let is_long_running = |name: &String| LongRunningCommand::has_subcommand(name);
    if !argv.get(1).is_some_and(is_long_running) {
        return built_command();
    }
    let mut command = argv::accept_go_booleans(root::<LongRunningCommand>());
    command.build();
    command
}

fn built_command() -> clap::Command {
    let mut command = command();
    command.build();
    command
}

/// Extracts the value of `-o` before parsing, so that usage errors are printed in that format too. Arguments after `--`
/// are ignored, because they are data or belong to a child command.
fn requested_style(argv: &[String]) -> OutputStyle {
    let ours = argv.split(|word| word == "--").next().unwrap_or_default();
    let value_at = |position: usize| {
        let word = &ours[position];
        if word == "-o" {
            return ours.get(position + 1).map(String::as_str);
        }
        ["-o=", "-o", "--format=", "--output="]
            .iter()
            .find_map(|flag| word.strip_prefix(flag))
    };
    (0..ours.len())
        .filter_map(value_at)
        .find_map(OutputStyle::parse)
        .unwrap_or_default()
}

fn parse_command_line(
    command: &mut clap::Command,
    argv: &[String],
) -> Result<TopLevelCommand, clap::Error> {
    let matches = command
        .try_get_matches_from_mut(argv)
        .map_err(|mut error| {
            if error.kind() == ErrorKind::UnknownArgument {
                help::add_flag_suggestion(&mut error, command, argv);
            }
            error
        })?;
    kv::refuse_flag_in_place_of_value(&matches)
        .map_err(|why| clap::Error::raw(ErrorKind::ArgumentConflict, why))?;
    CommandLine::<TopLevelCommand>::from_arg_matches(&matches).map(|cli| cli.command)
}

#[cfg(test)]
fn parse(argv: Vec<String>) -> Result<TopLevelCommand, clap::Error> {
    let (mut command, argv) = prepare_parsing(argv);
    parse_command_line(&mut command, &argv)
}

fn exit_code(done: CliResult, format: OutputFormat) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => output::report_failure(&failure, format),
    }
}

fn run_command(verb: TopLevelCommand, program: ProgramName) -> CliResult {
    match verb {
        TopLevelCommand::Acl(args) => acl::run(args),
        TopLevelCommand::Acme(args) => acme::run(args),
        TopLevelCommand::Agent(_) => Ok(()),
        TopLevelCommand::Apply(args) => apply::run(args),
        TopLevelCommand::Audit(args) => audit::run(args),
        TopLevelCommand::Ca(args) => ca::run(args),
        TopLevelCommand::Canary(args) => canary::run(args),
        TopLevelCommand::Capture(args) => capture::run(args),
        TopLevelCommand::Catalog(args) => catalog::run(args),
        TopLevelCommand::Changes(args) => changes::run(args),
        TopLevelCommand::Check(args) => check::run(args),
        TopLevelCommand::Completion(args) => completion::run(args),
        TopLevelCommand::Config(args) => config::run(args),
        TopLevelCommand::Connect(args) => connect::run(args),
        TopLevelCommand::Containers(args) => weft_cli::containers::run(args),
        TopLevelCommand::Debug(args) => debug::run(args),
        TopLevelCommand::Discover(args) => discover::run(args),
        TopLevelCommand::Edges(args) => edges::edges(args),
        TopLevelCommand::Event(args) => event::run(args),
        TopLevelCommand::Explain(args) => explain::run(args),
        TopLevelCommand::ForceLeave(args) => force_leave::run(args),
        TopLevelCommand::Help(args) => help::run(&args, &command()),
        TopLevelCommand::Info(args) => info::run(args),
        TopLevelCommand::Init(args) => init::run(args),
        TopLevelCommand::Intention(args) => intention::run(args),
        TopLevelCommand::Join(args) => join::run(args),
        TopLevelCommand::JoinToken(args) => join_token::run(args),
        TopLevelCommand::Keygen(args) => keygen::run(args),
        TopLevelCommand::Keyring(args) => keyring::run(args),
        TopLevelCommand::Kv(args) => kv::run(args),
        TopLevelCommand::Leave(args) => leave::run(args),
        TopLevelCommand::Lock(args) => lock::run(args),
        TopLevelCommand::Login(args) => {
            login::login(args, &weft_agent::cloud_join::system_context())
        }
        TopLevelCommand::Logout(args) => login::logout(args),
        TopLevelCommand::Machine(args) => machine::run(args),
        TopLevelCommand::Maint(args) => maint::run(args),
        TopLevelCommand::Man(args) => man::run(args),
        TopLevelCommand::Members(args) => members::run(args),
        TopLevelCommand::Migrate(args) => migrate::run(args),
        TopLevelCommand::Monitor(args) => monitor::run(args),
        TopLevelCommand::Namespace(args) => namespace::run(args),
        TopLevelCommand::Nodes(args) => nodes::run(args),
        TopLevelCommand::Operator(args) => operator::run(args),
        TopLevelCommand::Peering(args) => peering::run(args),
        TopLevelCommand::Proxy(args) => proxy::run(args),
        TopLevelCommand::Query(args) => query::run(args),
        TopLevelCommand::Recover(args) => recover::run(args),
        TopLevelCommand::Reload(args) => reload::run(args),
        TopLevelCommand::Revoke(args) => revoke::run(args),
        TopLevelCommand::Rtt(args) => rtt::run(args),
        TopLevelCommand::Run(args) => run::run(args),
        TopLevelCommand::Service(args) => weft_cli::service::run(args),
        TopLevelCommand::Services(args) => services::run(args),
        TopLevelCommand::Session(args) => session::run(args),
        TopLevelCommand::Setup(args) => weft_cli::setup::run(args),
        TopLevelCommand::Sidecar(args) => agentless::run(&args),
        TopLevelCommand::Snapshot(args) => snapshot::run(args),
        TopLevelCommand::Stat(args) => edges::stat(args),
        TopLevelCommand::Status(args) => status::run(args, check::open_findings),
        TopLevelCommand::Tap(args) => tap::run(args),
        TopLevelCommand::Tls(args) => tls::run(args),
        TopLevelCommand::Top(args) => edges::top(args),
        TopLevelCommand::Validate(args) => validate::run(
            args,
            weft_agent::enrolment::gets_keys,
            weft_agent::check_start,
        ),
        TopLevelCommand::Version(args) => version::run(args, program),
        TopLevelCommand::Views(args) => views::run(args),
        TopLevelCommand::Watch(args) => watch::run(args),
    }
}
