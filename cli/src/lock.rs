//! `weft lock`: runs a command while holding a lock or a semaphore slot.
//!
//! This module manages the session and the child process. The lock is advisory: a child process that ignores signals
//! keeps running after the lock is lost.
//!
//! Keys and flags are compatible with `consul lock`, so both programs can contend for the same lock. See "lock" and
//! "Semaphore" in Consul's documentation.

mod contender;

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use weft_api::sessions::SessionEntry;
use weft_proto::duration;

use super::child::{ChildCommand, ChildInput, ChildProcess, ForwardedSignals};
use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, note};
use contender::LockContender;

/// Consul's exit code for a failed child with `-child-exit-code`.
const CHILD_FAILED_EXIT_CODE: u8 = 2;
/// Session TTL. The session is renewed at half this interval.
const SESSION_TTL: Duration = Duration::from_secs(15);
/// Timeout for a session renewal. The next attempt uses a new connection.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(4);
/// Delay before retrying a failed session renewal.
const RENEWAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout for destroying the session. If the request times out, the session is left to expire.
const DESTROY_TIMEOUT: Duration = Duration::from_secs(10);

/// Run a command while holding a lock
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft lock backups/nightly ./backup.sh\n  weft lock -n=3 -try=10s workers/import ./import --all"
)]
pub struct LockArgs {
    /// Exit with code 2 if the command fails; by default, a failure is only reported
    #[arg(long)]
    child_exit_code: bool,
    /// Number of times to retry a failed check of the lock before the lock is considered lost
    #[arg(long, default_value_t = 3, value_name = "NUMBER")]
    monitor_retry: u32,
    /// Maximum number of concurrent holders
    #[arg(long = "n", default_value_t = 1, value_name = "NUMBER")]
    limit: u32,
    /// Name of the session
    #[arg(long)]
    name: Option<String>,
    /// Pass standard input to the command
    #[arg(long)]
    pass_stdin: bool,
    /// Run the command with a shell
    #[arg(long, default_value = "true")]
    shell: bool,
    /// Maximum time to wait for the lock; 0s waits indefinitely
    #[arg(long, value_name = "DURATION")]
    r#try: Option<String>,
    /// Older name of -try
    #[arg(long, value_name = "DURATION", hide = true)]
    timeout: Option<String>,
    /// Print progress messages
    #[arg(long)]
    verbose: bool,
    /// Prefix of the lock's keys, followed by the command
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, allow_hyphen_values = true, value_names = ["PREFIX", "COMMAND"])]
    words: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: LockArgs) -> CliResult {
    super::with_client(&args.client, |client| lock(client, &args))
}

impl LockArgs {
    /// Returns the child command, which follows the prefix and an optional `--`.
    fn command(&self) -> &[String] {
        let words = &self.words[1..];
        if words.first().is_some_and(|word| word == "--") {
            &words[1..]
        } else {
            words
        }
    }
}

async fn lock(client: AgentHttpClient, args: &LockArgs) -> CliResult {
    if args.limit == 0 {
        return Err(CliFailure::new(
            CliExit::Negative,
            "Lock holder limit must be positive",
        ));
    }
    if args.command().is_empty() {
        return Err(CliFailure::usage(
            "no command to run while holding the lock",
        ));
    }
    let time_limit = args
        .r#try
        .as_deref()
        .or(args.timeout.as_deref())
        .map(duration::parse)
        .transpose();
    let time_limit = time_limit
        .map_err(|error| CliFailure::usage(format!("-try: {error}")))?
        .filter(|d| !d.is_zero());
    let prefix = args.words[0].trim_matches('/');
    if prefix.is_empty() {
        return Err(CliFailure::usage("the prefix must not be empty"));
    }
    let mut signals = ForwardedSignals::listen();
    let creating = create_session(&client, args, prefix);
    let session = signals.defer_during(creating).await?;
    let result = run_with_lock(&client, args, prefix, &session, time_limit, signals).await;
    // Always destroy the session. This also releases the lock if it is still held.
    result.and(destroy_session(&client, &session).await)
}

async fn destroy_session(client: &AgentHttpClient, session: &str) -> CliResult {
    let path = format!("/v1/session/destroy/{session}");
    let destroying = client.put(&path, &[], "");
    match tokio::time::timeout(DESTROY_TIMEOUT, destroying).await {
        Ok(destroyed) => destroyed.map(|_| ()),
        Err(_) => {
            let limit = duration::format(DESTROY_TIMEOUT);
            let message = format!("the session was not destroyed within {limit}");
            Err(CliFailure::new(CliExit::Timeout, message)
                .hint(format!("the session {session} expires by itself")))
        }
    }
}

async fn create_session(
    client: &AgentHttpClient,
    args: &LockArgs,
    prefix: &str,
) -> Result<String, CliFailure> {
    let words = args.command().join(" ");
    let name = args
        .name
        .clone()
        .unwrap_or_else(|| format!("Lock for '{words}' at '{prefix}'"));
    // Delete a semaphore's contender key together with its session, because the key is useless without the session.
    let behavior = if args.limit > 1 { "delete" } else { "release" };
    let body = json!({"Name": name, "TTL": duration::format(SESSION_TTL), "Behavior": behavior});
    let response = client
        .put("/v1/session/create", &[], body.to_string())
        .await?;
    Ok(response.decode::<SessionEntry>()?.id)
}

/// Renews the session periodically. Returns only when the session is lost, with the last error.
async fn renew_session(client: &AgentHttpClient, session: &str) -> CliFailure {
    let path = format!("/v1/session/renew/{session}");
    let mut deadline = Instant::now() + SESSION_TTL;
    let mut pause = SESSION_TTL / 2;
    loop {
        tokio::time::sleep(pause).await;
        let requested_at = Instant::now();
        let limit = deadline.min(requested_at + RENEWAL_TIMEOUT);
        let failure = match tokio::time::timeout_at(limit, client.put(&path, &[], "")).await {
            Ok(Ok(_)) => {
                // Conservatively measure the TTL from when the request was sent.
                deadline = requested_at + SESSION_TTL;
                pause = SESSION_TTL / 2;
                continue;
            }
            Ok(Err(failure)) => failure,
            Err(_) => CliFailure::new(CliExit::Timeout, "the session was not renewed in time"),
        };
        // Retry until the TTL expires, because the session remains valid during a leader election.
        pause = RENEWAL_RETRY_DELAY;
        if Instant::now() + pause >= deadline {
            return failure;
        }
    }
}

async fn run_with_lock(
    client: &AgentHttpClient,
    args: &LockArgs,
    prefix: &str,
    session: &str,
    time_limit: Option<Duration>,
    mut signals: ForwardedSignals,
) -> CliResult {
    let contest = LockContender {
        client,
        prefix,
        session,
        limit: args.limit,
        retries: args.monitor_retry,
    };
    print_verbose(
        args,
        &match args.limit {
            1 => format!("Setting up lock at path: {prefix}/.lock"),
            limit => format!("Setting up semaphore (limit {limit}) at prefix: {prefix}"),
        },
    )?;
    print_verbose(args, "Attempting lock acquisition")?;
    let keep_alive = renew_session(client, session);
    tokio::pin!(keep_alive);
    tokio::select! {
        // Poll the signals first, so that the command never starts after a stop signal.
        biased;
        name = signals.stop_requested() => {
            contest.release_in_time().await;
            return Err(CliFailure::new(CliExit::Negative, format!("Shutdown triggered by {name} before the lock was acquired")));
        }
        failure = &mut keep_alive => return Err(failure.hint("the session was lost before the lock was acquired")),
        won = contest.acquire(time_limit) => won?,
    }
    print_verbose(args, "Starting handler")?;
    let job = ChildCommand {
        arguments: args.command(),
        shell: args.shell,
        input: if args.pass_stdin {
            ChildInput::Inherited
        } else {
            ChildInput::Nothing
        },
        env: &[("CONSUL_LOCK_HELD", "true"), ("WEFT_LOCK_HELD", "true")],
    };
    let mut child = match ChildProcess::start(job) {
        Ok(child) => child,
        Err(failure) => {
            contest.release_in_time().await;
            return Err(failure);
        }
    };
    let done = tokio::select! {
        done = child.run(&mut signals) => done.map(|(code, _)| code),
        () = contest.until_lost() => stop_after_lock_loss(&mut child).await,
        _ = &mut keep_alive => stop_after_lock_loss(&mut child).await,
    };
    print_verbose(args, "Child terminated, releasing lock")?;
    contest.release_in_time().await;
    let cleaned = contest.remove_key_in_time().await;
    print_verbose(
        args,
        if cleaned {
            "Cleanup succeeded"
        } else {
            "Cleanup aborted, lock in use"
        },
    )?;
    exit_result(done?, args.child_exit_code)
}

async fn stop_after_lock_loss(child: &mut ChildProcess) -> Result<u8, CliFailure> {
    note!("Lock lost, killing child");
    child.stop().await;
    Err(CliFailure::new(CliExit::Negative, "Lock lost"))
}

fn exit_result(code: u8, reports: bool) -> CliResult {
    if code != 0 {
        note!("Error running handler: exit status {code}");
    }
    if code != 0 && reports {
        Err(CliFailure::exit_with(CHILD_FAILED_EXIT_CODE))
    } else {
        Ok(())
    }
}

fn print_verbose(args: &LockArgs, text: &str) -> CliResult {
    if args.verbose {
        output::line(text)
    } else {
        Ok(())
    }
}
