//! `weft kv get|put|delete`; the other subcommands are in the modules named `kv_*`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::ArgMatches;
use clap::parser::ValueSource;
use http::Method;
use serde_json::{Value, json};
use weft_api::kv::KvPairEntry;
use weft_base::terminal::printable_line;

use super::absent_objects::{print_unchanged, with_hint};
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::input::{decode_base64, read_value_argument};
use super::kv_file::{self, KvExportArgs, KvImportArgs};
use super::kv_history::{self, KvDiffArgs, KvHistoryArgs, KvRollbackArgs};
use super::kv_names::{self, require_key, without_leading_slash};
use super::kv_pages::{self, KvPageArgs};
use super::kv_ttl::{self, KvRenewArgs, KvTtlArgs};
use super::output::{self, OutputFormat, row};

/// Read and write the key-value store
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft kv put color red\n  weft kv get -recurse app/")]
pub struct KvArgs {
    #[command(subcommand)]
    what: KvSubcommand,
}

#[derive(clap::Subcommand)]
enum KvSubcommand {
    /// Print the number of keys under a prefix
    #[command(after_help = "Examples:\n  weft kv count\n  weft kv count app/")]
    Count(KvCountArgs),
    /// Delete a key, or all keys under a prefix
    ///
    /// If there is nothing to delete, the command reports that and exits with 0.
    #[command(after_help = "Examples:\n  weft kv delete color\n  weft kv delete -recurse app/")]
    Delete(KvDeleteArgs),
    /// Show the difference between two versions of a key
    #[command(
        after_help = "Examples:\n  weft kv diff app/color\n  weft kv diff -from=27 -to=42 app/color"
    )]
    Diff(KvDiffArgs),
    /// Print the keys under a prefix as JSON for `kv import`
    #[command(
        after_help = "Examples:\n  weft kv export app/ > app.json\n  weft kv export -http-addr=10.0.0.1:8500 > all.json"
    )]
    Export(KvExportArgs),
    /// Read a key, or all keys under a prefix
    #[command(after_help = "Examples:\n  weft kv get color\n  weft kv get -keys -separator=/ app/")]
    Get(KvGetArgs),
    /// List the versions of a key, with their times and authors
    ///
    /// Servers keep versions for the prefixes that a kv-history config entry selects. Reading them requires write
    /// permission on the key.
    #[command(
        after_help = "Examples:\n  weft kv history app/color\n  weft kv history -o json app/color"
    )]
    History(KvHistoryArgs),
    /// Import keys from the output of `kv export`
    #[command(
        after_help = "Examples:\n  weft kv import @app.json\n  weft kv import -prefix=copy/ - < app.json"
    )]
    Import(KvImportArgs),
    /// Remove the TTL of a key, and keep its value
    #[command(after_help = "Examples:\n  weft kv persist color\n  weft kv persist -o json color")]
    Persist(KvTtlArgs),
    /// Write a key
    #[command(
        after_help = "Examples:\n  weft kv put color red\n  weft kv put -cas -modify-index=42 color @value.txt\n  weft kv put -ttl=1h color red"
    )]
    Put(KvPutArgs),
    /// Restart, set or change the TTL of a key, and keep its value
    #[command(
        after_help = "Examples:\n  weft kv renew -ttl=1h color\n  weft kv put -ttl=1h color red && weft kv renew color"
    )]
    Renew(KvRenewArgs),
    /// Write an earlier version of a key again
    ///
    /// The value, flags and TTL are restored with a check-and-set, and become the newest version.
    #[command(
        after_help = "Examples:\n  weft kv rollback app/color\n  weft kv rollback -to=27 app/color"
    )]
    Rollback(KvRollbackArgs),
}

#[derive(clap::Args)]
struct KvCountArgs {
    #[command(flatten)]
    at: KeyOrPrefix,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct KeyOrPrefix {
    /// Key or prefix
    #[arg(
        default_value = "",
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    key: String,
}

#[derive(clap::Args)]
struct KvGetArgs {
    /// Print values as base64
    #[arg(long)]
    base64: bool,
    /// Also print flags, indexes and session
    #[arg(long)]
    detailed: bool,
    /// Print only the names of keys under the prefix
    #[arg(long)]
    keys: bool,
    /// Read all keys under the prefix
    #[arg(long)]
    recurse: bool,
    /// With -keys, truncate key names after this separator
    #[arg(long, default_value = "/", hide_default_value = true)]
    separator: String,
    #[command(flatten)]
    page: KvPageArgs,
    #[command(flatten)]
    at: KeyOrPrefix,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct KvPutArgs {
    /// Acquire the lock on the key with -session
    #[arg(long)]
    acquire: bool,
    /// Decode the value from base64
    #[arg(long)]
    base64: bool,
    /// Write only if the key's index is still -modify-index; 0: only if the key does not exist
    #[arg(long)]
    cas: bool,
    /// Unsigned integer to store with the value, for use by applications
    #[arg(long, default_value_t = 0, value_name = "NUMBER")]
    flags: u64,
    /// Expected modify index of the key, for -cas
    #[arg(long, value_name = "INDEX")]
    modify_index: Option<u64>,
    /// Release the lock on the key
    #[arg(long)]
    release: bool,
    /// ID of the session for -acquire and -release
    #[arg(long, default_value = "", hide_default_value = true, value_name = "ID")]
    session: String,
    /// Delete the key after this time, such as 30s, unless it is renewed. Without -ttl, the write removes the key's TTL
    #[arg(long, value_name = "DURATION", value_parser = kv_ttl::parse_ttl, conflicts_with_all = ["acquire", "release"])]
    ttl: Option<String>,
    /// Key
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// Value; @file reads a file, - reads standard input
    #[arg(
        default_value = "",
        hide_default_value = true,
        allow_hyphen_values = true
    )]
    value: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct KvDeleteArgs {
    /// Delete only if the key's index is still -modify-index
    #[arg(long)]
    cas: bool,
    /// Expected modify index of the key, for -cas
    #[arg(long, default_value_t = 0, value_name = "INDEX")]
    modify_index: u64,
    /// Also erase the history
    #[arg(long)]
    purge: bool,
    /// Delete all keys under the prefix
    #[arg(long)]
    recurse: bool,
    #[command(flatten)]
    at: KeyOrPrefix,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: KvArgs) -> CliResult {
    match args.what {
        KvSubcommand::Export(args) => {
            super::with_client(&args.client, |client| kv_file::export(client, &args))
        }
        KvSubcommand::Import(args) => {
            super::with_client(&args.client, |client| kv_file::import(client, &args))
        }
        KvSubcommand::Delete(args) => {
            super::with_client(&args.client, |client| delete(client, &args))
        }
        KvSubcommand::Count(args) => super::with_client(&args.client, |client| {
            kv_pages::count(client, without_leading_slash(&args.at.key))
        }),
        KvSubcommand::History(args) => {
            super::with_client(&args.client, |client| kv_history::history(client, &args))
        }
        KvSubcommand::Diff(args) => super::with_client(&args.target.client, |client| {
            kv_history::diff(client, &args)
        }),
        KvSubcommand::Rollback(args) => super::with_client(&args.target.client, |client| {
            kv_history::rollback(client, &args)
        }),
        KvSubcommand::Renew(args) => {
            super::with_client(&args.target.client, |client| kv_ttl::renew(client, &args))
        }
        KvSubcommand::Persist(args) => {
            super::with_client(&args.client, |client| kv_ttl::persist(client, &args))
        }
        KvSubcommand::Get(args) => super::with_client(&args.client, |client| get(client, &args)),
        KvSubcommand::Put(args) => super::with_client(&args.client, |client| put(client, &args)),
    }
}

/// Rejects `kv put KEY -flag` without a value. Consul would store `-flag` as the value, whereas parsing it as a flag
/// would overwrite the key with an empty value. `matches` is the whole command line.
pub fn refuse_flag_in_place_of_value(matches: &ArgMatches) -> Result<(), String> {
    let kv = matches.subcommand_matches("kv");
    let Some(put) = kv.and_then(|kv| kv.subcommand_matches("put")) else {
        return Ok(());
    };
    let is_given = |id: &str| put.value_source(id) == Some(ValueSource::CommandLine);
    // Lock operations are exempt, because they often have no value.
    let is_lock = is_given("session") && (is_given("acquire") || is_given("release"));
    if is_given("value") || is_lock {
        return Ok(());
    }
    let follows_key = |id: &&str| is_given(id) && put.index_of(id) > put.index_of("key");
    match put.ids().map(clap::Id::as_str).find(follows_key) {
        Some(id) => Err(format!(
            "the key is followed by the flag -{}, but not by a value\n  hint: put flags before the key; to store a value that looks like a flag, write weft kv put -- KEY VALUE",
            id.replace('_', "-")
        )),
        None => Ok(()),
    }
}

async fn get(client: AgentHttpClient, args: &KvGetArgs) -> CliResult {
    let key = without_leading_slash(&args.at.key);
    if args.keys {
        return keys(client, key, args).await;
    }
    if !args.recurse {
        require_key(key)?;
    }
    let query: &[(&str, &str)] = if args.recurse {
        &[("recurse", "")]
    } else {
        &[]
    };
    let answer = args.page.read(&client, key, query).await?;
    if answer.is_missing_key() && args.recurse {
        return if client.format() == OutputFormat::Json {
            output::json(&json!([]))
        } else {
            Ok(())
        };
    }
    if answer.is_missing_key() {
        let failure = CliFailure::new(CliExit::Negative, format!("Error! No key exists at: {key}"));
        return Err(with_hint(failure, kv_names::key_hint(&client, key).await));
    }
    if !answer.status.is_success() {
        return Err(answer.failure_of_status());
    }
    let pairs = answer.json()?;
    if client.format() == OutputFormat::Json {
        return output::json(&pairs);
    }
    let pairs: Vec<KvPairEntry> = decode(&pairs)?;
    for (nth, pair) in pairs.iter().enumerate() {
        if args.detailed {
            if nth > 0 {
                output::line("")?;
            }
            output::text(details(pair, args.base64)?)?;
        } else if args.recurse {
            let mut line = pair.key.clone().into_bytes();
            line.push(b':');
            line.extend(value(pair, args.base64)?);
            line.push(b'\n');
            output::data(&line)?;
        } else {
            let mut line = value(pair, args.base64)?;
            line.push(b'\n');
            output::data(&line)?;
        }
    }
    Ok(())
}

async fn keys(client: AgentHttpClient, prefix: &str, args: &KvGetArgs) -> CliResult {
    let query = [("keys", ""), ("separator", &args.separator)];
    let answer = args.page.read(&client, prefix, &query).await?;
    let keys = match answer.status {
        _ if answer.is_missing_key() => Value::Array(Vec::new()),
        status if status.is_success() => answer.json()?,
        _ => return Err(answer.failure_of_status()),
    };
    if client.format() == OutputFormat::Json {
        return output::json(&keys);
    }
    decode::<Vec<String>>(&keys)?
        .iter()
        .try_for_each(|key| output::data(format!("{key}\n").as_bytes()))
}

/// Returns the value of a key, decoded unless `base64` is set.
fn value(pair: &KvPairEntry, base64: bool) -> Result<Vec<u8>, CliFailure> {
    if base64 {
        return Ok(pair.value.clone().into_bytes());
    }
    STANDARD.decode(&pair.value).map_err(|_| {
        CliFailure::new(
            CliExit::Internal,
            "the agent returned a value that is not base64",
        )
    })
}

fn details(pair: &KvPairEntry, base64: bool) -> Result<String, CliFailure> {
    let session = if pair.session.is_empty() {
        "-"
    } else {
        &pair.session
    };
    let mut rows = vec![
        row(["CreateIndex", &pair.create_index.to_string()]),
        row(["Flags", &pair.flags.to_string()]),
        row(["Key", &printable_line(&pair.key)]),
        row(["LockIndex", &pair.lock_index.to_string()]),
        row(["ModifyIndex", &pair.modify_index.to_string()]),
        row(["Session", session]),
    ];
    if !pair.ttl.is_empty() {
        rows.extend([
            row(["TTL", &pair.ttl]),
            row(["ExpiresAt", &pair.expires_at]),
        ]);
    }
    rows.push(row([
        "Value",
        &String::from_utf8_lossy(&value(pair, base64)?),
    ]));
    // Match Consul's output, which aligns the values in a fixed column.
    let lines = rows
        .iter()
        .map(|row| format!("{:<16} {}", row[0], row[1]).trim_end().to_owned());
    Ok(lines.collect::<Vec<_>>().join("\n"))
}

async fn put(client: AgentHttpClient, args: &KvPutArgs) -> CliResult {
    let key = require_key(&args.key)?;
    if args.key.starts_with('/') {
        let message = format!(
            "Error! Failed writing data: Invalid key. Key must not begin with a '/': {}",
            args.key
        );
        return Err(CliFailure::new(CliExit::Negative, message));
    }
    if args.cas && args.modify_index.is_none() {
        return Err(CliFailure::new(
            CliExit::Negative,
            "Must specify -modify-index with -cas!",
        ));
    }
    if (args.acquire || args.release) && args.session.is_empty() {
        return Err(CliFailure::new(
            CliExit::Negative,
            "Error! Missing -session (required with -acquire and -release)",
        ));
    }
    let data = read_value_argument(&args.value)?;
    let data = if args.base64 { decoded(&data)? } else { data };
    let index = args.modify_index.unwrap_or_default().to_string();
    let flags = args.flags.to_string();
    let mut query: Vec<(&str, &str)> = Vec::new();
    query.extend((args.flags != 0).then_some(("flags", flags.as_str())));
    query.extend(args.cas.then_some(("cas", index.as_str())));
    query.extend(args.acquire.then_some(("acquire", args.session.as_str())));
    query.extend(args.release.then_some(("release", args.session.as_str())));
    if let Some(ttl) = &args.ttl {
        kv_ttl::require_ttl_support(&client, key).await?;
        query.push(("ttl", ttl));
    }
    let done = client
        .put(&format!("/v1/kv/{key}"), &query, data)
        .await?
        .text()
        == "true";
    let summary = match (done, args.cas, args.acquire, args.release) {
        (true, _, true, _) => format!("Success! Lock acquired on: {key}"),
        (true, _, _, true) => format!("Success! Lock released on: {key}"),
        (true, ..) => format!("Success! Data written to: {key}"),
        (false, true, ..) => format!("Error! Did not write to {key}: CAS failed"),
        (false, _, true, _) => "Error! Did not acquire lock".into(),
        (false, _, _, true) => "Error! Did not release lock".into(),
        (false, ..) => format!("Error! Did not write to {key}"),
    };
    if done {
        let done = match (args.acquire, args.release) {
            (true, _) => "lock acquired",
            (_, true) => "lock released",
            _ => "written",
        };
        output::print_result(client.format(), summary, json!({"key": key, "done": done}))
    } else {
        Err(CliFailure::new(CliExit::Negative, summary))
    }
}

fn decoded(data: &[u8]) -> Result<Vec<u8>, CliFailure> {
    decode_base64(data).map_err(|error| {
        CliFailure::new(
            CliExit::Negative,
            format!("Error! Cannot base 64 decode data: {error}"),
        )
    })
}

async fn delete(client: AgentHttpClient, args: &KvDeleteArgs) -> CliResult {
    let key = without_leading_slash(&args.at.key);
    if args.recurse && args.cas {
        return Err(CliFailure::new(
            CliExit::Negative,
            "Cannot specify both -cas and -recurse!",
        ));
    }
    if !args.recurse {
        require_key(key)?;
    }
    if args.cas && args.modify_index == 0 {
        return Err(CliFailure::new(
            CliExit::Negative,
            "Must specify -modify-index with -cas!",
        ));
    }
    let is_missing = has_nothing_to_delete(&client, args, key).await;
    let index = args.modify_index.to_string();
    let mut query: Vec<(&str, &str)> = Vec::new();
    query.extend(args.recurse.then_some(("recurse", "")));
    query.extend(args.cas.then_some(("cas", index.as_str())));
    query.extend(args.purge.then_some(("purge", "")));
    let answer = client
        .call(
            Method::DELETE,
            &format!("/v1/kv/{key}"),
            &query,
            Bytes::new(),
        )
        .await?;
    if args.cas && answer.text() != "true" {
        return Err(CliFailure::new(
            CliExit::Negative,
            format!("Error! Did not delete key {key}: CAS failed"),
        ));
    }
    if args.purge && !answer.has_applied("purge") {
        let message = format!("{key} was deleted, but the server does not support -purge");
        return Err(CliFailure::new(CliExit::Negative, message)
            .hint("servers before weft 0.3 keep no history"));
    }
    let done = if args.purge { "purged" } else { "deleted" };
    let result = json!({"key": key, "recurse": args.recurse, "done": done});
    if is_missing {
        return print_nothing_deleted(&client, args, key, &result).await;
    }
    let what = match (args.purge, args.recurse) {
        (false, true) => "Deleted keys with prefix",
        (false, false) => "Deleted key",
        (true, true) => "Deleted keys and history with prefix",
        (true, false) => "Deleted key and history",
    };
    output::print_result(client.format(), format!("Success! {what}: {key}"), result)
}

/// Returns `true` if the key or prefix is confirmed not to exist. The result affects only the printed message.
async fn has_nothing_to_delete(client: &AgentHttpClient, args: &KvDeleteArgs, key: &str) -> bool {
    // A stale read could miss a key that was just written. A deleted key may still have a history to purge.
    if args.cas || args.purge || args.client.stale {
        false
    } else if args.recurse {
        kv_names::is_prefix_empty(client, key).await
    } else {
        kv_names::is_key_missing(client, key).await
    }
}

async fn print_nothing_deleted(
    client: &AgentHttpClient,
    args: &KvDeleteArgs,
    key: &str,
    result: &Value,
) -> CliResult {
    let (subject, hint) = if key.is_empty() {
        ("No keys exist".to_owned(), None)
    } else if args.recurse {
        (
            format!("No keys exist with the prefix {key}"),
            kv_names::prefix_hint(client, key).await,
        )
    } else {
        (
            format!("Key {key} does not exist"),
            kv_names::key_hint(client, key).await,
        )
    };
    let sentence = format!("{subject}; nothing was deleted.");
    print_unchanged(client.format(), &sentence, hint, result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detailed_output_matches_consul_format() {
        let pair = json!({"LockIndex": 1, "Key": "a/b", "Flags": u64::MAX, "Value": "aGk=", "Session": "7a1c",
            "CreateIndex": 9, "ModifyIndex": 10});
        let expected = "\
CreateIndex      9
Flags            18446744073709551615
Key              a/b
LockIndex        1
ModifyIndex      10
Session          7a1c
Value            hi";
        assert_eq!(details(&decode(&pair).unwrap(), false).unwrap(), expected);
        let empty = decode(&json!({"Key": "a", "Value": null})).unwrap();
        assert!(
            details(&empty, true)
                .unwrap()
                .ends_with("Session          -\nValue")
        );
    }
}
