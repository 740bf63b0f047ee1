//! Command-line handling when the binary is invoked as `envoy`, which runs weft's proxy as the sidecar task of a Nomad
//! job.
//!
//! Only some of Envoy's options take effect. The remaining options are accepted and ignored, because existing jobs pass
//! them.
//!
//! See Envoy docs, "Command line options".

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use weft_agent::sidecar::SidecarOptions;
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::{WEFT_VERSION, output};
use weft_config::runtime::{LogConfig, MinimumLogLevel};
use weft_proto::clock::SystemClock;

/// Default drain time. It is shorter than Nomad's default kill timeout of 5 s.
const DRAIN_TIME: Duration = Duration::from_secs(4);
const USAGE: &str = "weft's proxy in the place of Envoy, as the sidecar task of a Nomad job

Usage: envoy [OPTIONS]

Options:
  -c, --config-path FILE   Output of `weft connect envoy -bootstrap` [default: $NOMAD_SECRETS_DIR/envoy_bootstrap.json]
  -l, --log-level LEVEL    trace, debug, info, warning or error [default: info]
      --concurrency N      Threads that carry traffic [default: 1]
      --drain-time-s N     Seconds for open connections after a stop signal [default: 4]

Envoy's other options have no effect, except that --mode must be serve.";

#[derive(Debug, PartialEq, Eq)]
struct SidecarCommand {
    options: SidecarOptions,
    level: MinimumLogLevel,
    ignored: Vec<String>,
}

pub(super) fn is_called_envoy(argv: &[String]) -> bool {
    argv.first()
        .is_some_and(|program| Path::new(program).ends_with("envoy"))
}

pub(super) fn run(arguments: &[String]) -> CliResult {
    let has = |option: &str| arguments.iter().any(|word| word == option);
    if has("--help") || has("-h") {
        return output::text(USAGE);
    }
    if has("--version") {
        return output::line(format!("weft v{WEFT_VERSION}"));
    }
    let command = parse(arguments, |name| std::env::var_os(name).map(PathBuf::from))?;
    let log = LogConfig {
        syslog_facility: None,
        level: command.level,
        json: false,
        file: None,
        rotate_bytes: None,
        rotate_duration: Duration::MAX,
        rotate_max_files: None,
    };
    let clock = Arc::new(SystemClock::new());
    let failed = |error| CliFailure::new(CliExit::Negative, format!("{error:#}"));
    weft_agent::logging::start(&log, clock.clone()).map_err(failed)?;
    if !command.ignored.is_empty() {
        tracing::warn!(
            options = command.ignored.join(" "),
            "this is weft's proxy, in which these options of Envoy have no effect"
        );
    }
    weft_agent::sidecar::run(&command.options, clock).map_err(failed)
}

fn parse(
    arguments: &[String],
    variable: impl Fn(&str) -> Option<PathBuf>,
) -> Result<SidecarCommand, CliFailure> {
    let mut bootstrap =
        variable("NOMAD_SECRETS_DIR").map(|secrets| secrets.join("envoy_bootstrap.json"));
    let mut level = MinimumLogLevel::Info;
    let mut threads = NonZeroUsize::MIN;
    let mut drain_time = DRAIN_TIME;
    let mut ignored = Vec::new();
    let mut words = arguments.iter().map(String::as_str).peekable();
    while let Some(word) = words.next() {
        let (option, value) = match word.split_once(['=', ' ']) {
            Some(both) => both,
            None => (
                word,
                words
                    .next_if(|next| !next.starts_with('-'))
                    .unwrap_or_default(),
            ),
        };
        let invalid =
            |expected: &str| CliFailure::usage(format!("{option} needs {expected}, not {value:?}"));
        match option {
            "-c" | "--config-path" if value.is_empty() => return Err(invalid("a file")),
            "-c" | "--config-path" => bootstrap = Some(value.into()),
            "-l" | "--log-level" => {
                level = log_level(value)
                    .ok_or_else(|| invalid("trace, debug, info, warning or error"))?
            }
            "--concurrency" => {
                threads = NonZeroUsize::new(value.parse().map_err(|_| invalid("a number"))?)
                    .unwrap_or(NonZeroUsize::MIN)
            }
            "--drain-time-s" => {
                drain_time = Duration::from_secs(
                    value
                        .parse::<u32>()
                        .map_err(|_| invalid("a number"))?
                        .into(),
                )
            }
            // Reject other modes, in which Envoy would validate its configuration and exit.
            "--mode" if value != "serve" => return Err(invalid("serve")),
            "--disable-hot-restart" | "--mode" => {}
            _ => ignored.push(option.to_owned()),
        }
    }
    let bootstrap = bootstrap.ok_or_else(|| {
        CliFailure::usage(
            "when invoked as envoy, weft runs as a sidecar task and requires a bootstrap file",
        )
        .hint(
            "weft connect envoy -sidecar-for SERVICE -bootstrap > envoy.json; envoy -c envoy.json",
        )
    })?;
    let task_dir = variable("NOMAD_ALLOC_DIR").map(|shared| shared.join(".."));
    Ok(SidecarCommand {
        options: SidecarOptions {
            bootstrap,
            task_dir,
            threads,
            drain_time,
        },
        level,
        ignored,
    })
}

fn log_level(name: &str) -> Option<MinimumLogLevel> {
    Some(match name {
        "trace" => MinimumLogLevel::Trace,
        "debug" => MinimumLogLevel::Debug,
        "info" => MinimumLogLevel::Info,
        "warn" | "warning" => MinimumLogLevel::Warn,
        "error" | "critical" | "off" => MinimumLogLevel::Error,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str, is_in_job: bool) -> Result<SidecarCommand, String> {
        let words: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        parse(&words, |name| is_in_job.then(|| name.into())).map_err(|failure| failure.to_string())
    }

    #[test]
    fn envoy_options_are_parsed_or_ignored() {
        let command = parsed(
            "-c a.json --base-id 7 -l warning --concurrency=3 --disable-hot-restart",
            false,
        )
        .unwrap();
        assert_eq!(
            (command.options.bootstrap, command.options.threads.get()),
            ("a.json".into(), 3)
        );
        assert_eq!(
            (command.level, command.ignored),
            (MinimumLogLevel::Warn, vec!["--base-id".to_owned()])
        );
    }

    #[test]
    fn bootstrap_path_defaults_to_nomad_secrets_dir() {
        assert_eq!(
            parsed("", true).unwrap().options.bootstrap,
            Path::new("NOMAD_SECRETS_DIR/envoy_bootstrap.json")
        );
        for (line, expected) in [
            ("", "requires a bootstrap file"),
            ("-c", "needs a file"),
            ("-c a -l loud", "\"loud\""),
            ("-c a --mode validate", "needs serve"),
        ] {
            let error = parsed(line, false).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
