//! `weft keyring`.

use http::Method;
use serde_json::json;
use weft_api::keyring::KeyringPoolEntry;

use super::absent_objects::{optional_get, print_unchanged};
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::migrate::IGNORE_CONSUL;
use super::output::{self, OutputFormat};

const PATH: &str = "/v1/operator/keyring";

/// Manage the gossip encryption keys of all members
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft keyring -list\n  weft keyring -install=\"$KEY\"\n  weft keyring -use=\"$KEY\"\n  weft keyring -remove=\"$OLD_KEY\""
)]
#[command(group = clap::ArgGroup::new("action").required(true).args(["list", "list_primary", "install", "use_key", "remove"]))]
pub struct KeyringArgs {
    /// List all keys, with the number of members that have them
    #[arg(long)]
    list: bool,
    /// List the primary keys, which members use for encryption
    #[arg(long)]
    list_primary: bool,
    /// Install a new key on all members
    #[arg(long, value_name = "KEY")]
    install: Option<String>,
    /// Make an installed key the primary key on all members
    #[arg(long = "use", value_name = "KEY")]
    use_key: Option<String>,
    /// Remove a key from all members; the key must not be the primary key
    #[arg(long, value_name = "KEY")]
    remove: Option<String>,
    /// Accepted for compatibility, 0 to 5; members respond directly
    #[arg(long, value_name = "N")]
    relay_factor: Option<u8>,
    /// Accepted for compatibility with -list; there is only one gossip pool
    #[arg(long)]
    local_only: bool,
    /// Use or remove a key during a migration from Consul, even if hosts that run Consul may need the current keys
    #[arg(long)]
    ignore_consul: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: KeyringArgs) -> CliResult {
    super::with_client(&args.client, |client| keyring(client, &args))
}

async fn keyring(client: AgentHttpClient, args: &KeyringArgs) -> CliResult {
    let relay = args.relay_factor.map(|n| n.to_string());
    let mut query = Vec::new();
    query.extend(relay.as_deref().map(|n| ("relay-factor", n)));
    query.extend(args.local_only.then_some(("local-only", "true")));
    query.extend(args.ignore_consul.then_some(IGNORE_CONSUL));
    let changes = [
        (
            &args.install,
            Method::POST,
            "Installing new gossip encryption key...",
        ),
        (
            &args.use_key,
            Method::PUT,
            "Changing primary gossip encryption key...",
        ),
        (
            &args.remove,
            Method::DELETE,
            "Removing gossip encryption key...",
        ),
    ];
    for (key, method, doing) in changes {
        if let Some(key) = key {
            return change(&client, &query, key, method, doing).await;
        }
    }
    let answer = client.get(PATH, &query).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&answer);
    }
    let what = if args.list_primary {
        "installed primary"
    } else {
        "installed"
    };
    output::line(format!("==> Gathering {what} encryption keys..."))?;
    for pool in decode::<Vec<KeyringPoolEntry>>(&answer)? {
        output::text(pool_keys_text(&pool, args.list_primary))?;
    }
    Ok(())
}

/// Changes the keyring. The key itself never appears in an error message.
async fn change(
    client: &AgentHttpClient,
    query: &[(&str, &str)],
    key: &str,
    method: Method,
    doing: &str,
) -> CliResult {
    if client.format() != OutputFormat::Json {
        output::line(format!("==> {doing}"))?;
    }
    let key = crate::input::unwrapped_base64(key);
    let is_missing = method == Method::DELETE && is_key_missing(client, &key).await;
    let body = json!({ "Key": key }).to_string().into();
    let response = client.send(method, PATH, query, body).await?;
    // weft rejects the removal of a key that is not installed; Consul accepts it.
    if !response.status.is_success() {
        let failure = CliFailure::new(CliExit::Negative, response.text());
        return Err(if is_missing {
            failure.hint("no member has this key, so nothing was removed; weft keyring -list shows the installed keys")
        } else {
            failure
        });
    }
    let result = json!({ "done": true });
    if is_missing {
        let sentence = "The key is not installed on any member; nothing was removed.";
        return print_unchanged(client.format(), sentence, None, &result);
    }
    if client.format() == OutputFormat::Json {
        output::json(&result)?;
    }
    Ok(())
}

/// Returns `true` if the key is confirmed not to be installed on any member.
async fn is_key_missing(client: &AgentHttpClient, key: &str) -> bool {
    let pools: Option<Vec<KeyringPoolEntry>> = optional_get(client, PATH, &[]).await;
    pools.is_some_and(|pools| !pools.iter().any(|pool| pool.keys.contains_key(key)))
}

/// Renders the keys of one gossip pool in Consul's format.
fn pool_keys_text(pool: &KeyringPoolEntry, only_primary: bool) -> String {
    let title = if pool.is_wan {
        "WAN".to_owned()
    } else {
        format!("{} (LAN)", pool.datacenter)
    };
    let keys = if only_primary {
        &pool.primary_keys
    } else {
        &pool.keys
    };
    let keys: String = keys
        .iter()
        .map(|(key, count)| format!("\n  {key} [{count}/{}]", pool.num_nodes))
        .collect();
    format!("\n{title}:{keys}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyring_output_matches_consul_format() {
        let pool = json!({"WAN": false, "Datacenter": "dc1", "NumNodes": 3, "Keys": {"a=": 3, "b=": 2}, "PrimaryKeys": {"a=": 3}});
        let pool = decode(&pool).unwrap();
        assert_eq!(pool_keys_text(&pool, true), "\ndc1 (LAN):\n  a= [3/3]");
        assert_eq!(
            pool_keys_text(&pool, false),
            "\ndc1 (LAN):\n  a= [3/3]\n  b= [2/3]"
        );
    }
}
