//! `weft keyring`.

use http::Method;
use serde_json::{Value, json};

use super::client::{AgentHttpClient, ClientArgs};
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
    /// List the keys that members encrypt with
    #[arg(long)]
    list_primary: bool,
    /// Install a new key on all members
    #[arg(long, value_name = "KEY")]
    install: Option<String>,
    /// Make all members encrypt with an installed key
    #[arg(long = "use", value_name = "KEY")]
    use_key: Option<String>,
    /// Remove a key from all members; it must not be in use
    #[arg(long, value_name = "KEY")]
    remove: Option<String>,
    /// Accepted for compatibility, 0 to 5; members answer directly
    #[arg(long, value_name = "N")]
    relay_factor: Option<u8>,
    /// Accepted for compatibility with -list; there is only one gossip pool
    #[arg(long)]
    local_only: bool,
    /// Use or remove a key during a move from Consul, although hosts that run Consul may need the present keys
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
    let (name, what) = if args.list_primary {
        ("PrimaryKeys", "installed primary")
    } else {
        ("Keys", "installed")
    };
    output::line(format!("==> Gathering {what} encryption keys..."))?;
    for pool in answer.as_array().into_iter().flatten() {
        output::text(pool_keys_text(pool, name))?;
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
    let body = json!({ "Key": key }).to_string().into();
    let answer = client.send(method, PATH, query, body).await?;
    if !answer.status.is_success() {
        return Err(CliFailure::new(CliExit::Negative, answer.text()));
    }
    if client.format() == OutputFormat::Json {
        output::json(&json!({ "done": true }))?;
    }
    Ok(())
}

/// The keys of one gossip pool, in Consul's format.
fn pool_keys_text(pool: &Value, name: &str) -> String {
    let title = if pool["WAN"] == true {
        "WAN".to_owned()
    } else {
        format!("{} (LAN)", pool["Datacenter"].as_str().unwrap_or_default())
    };
    let keys = pool[name].as_object().into_iter().flatten();
    let keys: String = keys
        .map(|(key, count)| format!("\n  {key} [{count}/{}]", pool["NumNodes"]))
        .collect();
    format!("\n{title}:{keys}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_is_shown_as_consul_does() {
        let pool =
            json!({"WAN": false, "Datacenter": "dc1", "NumNodes": 3, "Keys": {"a=": 3, "b=": 2}});
        assert_eq!(
            pool_keys_text(&pool, "Keys"),
            "\ndc1 (LAN):\n  a= [3/3]\n  b= [2/3]"
        );
    }
}
