//! `weft acl auth-method create|read|update|list|delete`.

use clap::Args;
use serde_json::{Map, Value, json};
use weft_api::acl::AclAuthMethodRecord;

use super::record::{AUTH_METHODS, print};
use super::{text, text_argument};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliFailure, CliResult};
use crate::stored_record::decode_with_nulls;
use crate::with_client;

/// Manage auth methods: identity providers that users and services log in with
///
/// `weft login` exchanges a credential of the provider for a token. Binding rules determine what that token grants.
#[derive(Args)]
#[command(
    after_help = "Examples:\n  weft acl auth-method create -type=jwt -name=ci -config=@ci.json\n  weft acl auth-method read -name=build"
)]
pub(super) struct AuthMethodArgs {
    #[command(subcommand)]
    what: AuthMethodSubcommand,
}

#[derive(clap::Subcommand)]
enum AuthMethodSubcommand {
    /// Create an auth method
    #[command(
        after_help = "Examples:\n  weft acl auth-method create -type=jwt -name=ci -config=@ci.json\n  weft acl auth-method create -type=jwt -name=ci -max-token-ttl=1h -config=- < ci.json"
    )]
    Create(AuthMethodCreateArgs),
    /// Delete an auth method, with its binding rules and the tokens of its logins
    #[command(
        after_help = "Examples:\n  weft acl auth-method delete -name=build\n  weft acl auth-method delete -o json -name=build"
    )]
    Delete(AuthMethodDeleteArgs),
    /// List all auth methods, without their configurations
    #[command(
        after_help = "Examples:\n  weft acl auth-method list\n  weft acl auth-method list -o json"
    )]
    List(AuthMethodListArgs),
    /// Show an auth method with its configuration
    #[command(
        after_help = "Examples:\n  weft acl auth-method read -name=build\n  weft acl auth-method read -name=build -o json"
    )]
    Read(AuthMethodReadArgs),
    /// Change an auth method
    ///
    /// Fields that no flag sets keep their values.
    #[command(
        after_help = "Examples:\n  weft acl auth-method update -name=build -max-token-ttl=30m\n  weft acl auth-method update -name=build -config=@ci.json"
    )]
    Update(AuthMethodUpdateArgs),
}

/// Settings of an auth method.
#[derive(Args)]
struct AuthMethodSettingArgs {
    /// Name that user interfaces show
    #[arg(long, value_name = "NAME")]
    display_name: Option<String>,
    /// Description of the auth method
    #[arg(long)]
    description: Option<String>,
    /// Lifetime of the tokens from logins, 1m to 24h; default: unlimited
    #[arg(long, value_name = "DURATION")]
    max_token_ttl: Option<String>,
    /// Scope of the tokens from logins: local (this datacenter) or global; default: local
    #[arg(long, value_name = "SCOPE")]
    token_locality: Option<String>,
    /// Configuration as JSON; @file reads a file, - reads standard input
    #[arg(long, value_name = "JSON", conflicts_with_all = ["kubernetes_host", "kubernetes_ca_cert", "kubernetes_service_account_jwt"])]
    config: Option<String>,
    /// Type kubernetes: address of the Kubernetes API
    #[arg(long, value_name = "URL")]
    kubernetes_host: Option<String>,
    /// Type kubernetes: CA certificate of the Kubernetes API, as PEM; @file reads a file
    #[arg(long, value_name = "PEM")]
    kubernetes_ca_cert: Option<String>,
    /// Type kubernetes: JWT of a service account that may review tokens; @file reads a file
    #[arg(long, value_name = "JWT")]
    kubernetes_service_account_jwt: Option<String>,
}

#[derive(Args)]
struct AuthMethodCreateArgs {
    /// Type: jwt, oidc, kubernetes or aws-iam
    #[arg(long = "type", value_name = "TYPE")]
    kind: String,
    /// Name of the auth method
    #[arg(long)]
    name: String,
    #[command(flatten)]
    settings: AuthMethodSettingArgs,
    /// Also show the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct AuthMethodUpdateArgs {
    /// Name of the auth method
    #[arg(long)]
    name: String,
    #[command(flatten)]
    settings: AuthMethodSettingArgs,
    /// Clear all fields that are not set by a flag, except for the type
    #[arg(long)]
    no_merge: bool,
    /// Also show the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct AuthMethodReadArgs {
    /// Name of the auth method
    #[arg(long)]
    name: String,
    /// Also show the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct AuthMethodListArgs {
    /// Also show the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct AuthMethodDeleteArgs {
    /// Name of the auth method
    #[arg(long)]
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

impl AuthMethodSettingArgs {
    /// Applies the settings specified on the command line to `method`.
    fn apply(&self, method: &mut AclAuthMethodRecord) -> CliResult {
        for (field, value) in [
            (&mut method.display_name, &self.display_name),
            (&mut method.description, &self.description),
            (&mut method.max_token_ttl, &self.max_token_ttl),
            (&mut method.token_locality, &self.token_locality),
        ] {
            if let Some(value) = value {
                field.clone_from(value);
            }
        }
        if let Some(config) = &self.config {
            method.config = parse_config(&text_argument("-config", config)?)?;
        }
        for (member, flag, value) in [
            ("Host", "-kubernetes-host", &self.kubernetes_host),
            ("CACert", "-kubernetes-ca-cert", &self.kubernetes_ca_cert),
            (
                "ServiceAccountJWT",
                "-kubernetes-service-account-jwt",
                &self.kubernetes_service_account_jwt,
            ),
        ] {
            if let Some(value) = value {
                method.config[member] = json!(text_argument(flag, value)?.trim());
            }
        }
        Ok(())
    }
}

fn parse_config(text: &str) -> Result<Value, CliFailure> {
    let config: Map<String, Value> = serde_json::from_str(text).map_err(|error| {
        CliFailure::usage(format!(
            "Error parsing JSON for auth method config: {error}"
        ))
    })?;
    crate::input::refuse_duplicate_keys(text)
        .map_err(|why| CliFailure::usage(format!("-config: {why}")))?;
    Ok(config.into())
}

pub(super) fn run(args: AuthMethodArgs) -> CliResult {
    match args.what {
        AuthMethodSubcommand::Create(args) => {
            with_client(&args.client, |client| create(client, &args))
        }
        AuthMethodSubcommand::Delete(args) => {
            with_client(&args.client, |client| delete(client, &args.name))
        }
        AuthMethodSubcommand::List(args) => {
            with_client(&args.client, |client| list(client, args.meta))
        }
        AuthMethodSubcommand::Read(args) => with_client(&args.client, |client| read(client, &args)),
        AuthMethodSubcommand::Update(args) => {
            with_client(&args.client, |client| update(client, &args))
        }
    }
}

async fn create(client: AgentHttpClient, args: &AuthMethodCreateArgs) -> CliResult {
    let mut method = without_settings(args.name.clone(), args.kind.clone());
    args.settings.apply(&mut method)?;
    let method = AUTH_METHODS.create(&client, &method).await?;
    print(&client, &method, |method| {
        text::auth_method(method, args.meta)
    })
}

fn without_settings(name: String, method_type: String) -> AclAuthMethodRecord {
    AclAuthMethodRecord {
        name,
        method_type,
        config: json!({}),
        ..AclAuthMethodRecord::default()
    }
}

async fn find(client: &AgentHttpClient, name: &str) -> Result<Value, CliFailure> {
    let name = crate::require_path_segment(name)?;
    AUTH_METHODS.find_by_name(client, name).await
}

async fn update(client: AgentHttpClient, args: &AuthMethodUpdateArgs) -> CliResult {
    let mut method: AclAuthMethodRecord = decode_with_nulls(&find(&client, &args.name).await?)?;
    if args.no_merge {
        method = without_settings(method.name, method.method_type);
    }
    args.settings.apply(&mut method)?;
    let method = AUTH_METHODS.update(&client, &method).await?;
    print(&client, &method, |method| {
        text::auth_method(method, args.meta)
    })
}

async fn read(client: AgentHttpClient, args: &AuthMethodReadArgs) -> CliResult {
    let method = find(&client, &args.name).await?;
    print(&client, &method, |method| {
        text::auth_method(method, args.meta)
    })
}

async fn list(client: AgentHttpClient, meta: bool) -> CliResult {
    let methods = AUTH_METHODS.list_for_user(&client, &[]).await?;
    print(&client, &methods, |methods: &Vec<_>| {
        text::auth_methods(methods, meta)
    })
}

async fn delete(client: AgentHttpClient, name: &str) -> CliResult {
    let name = crate::require_path_segment(name)?;
    AUTH_METHODS.delete(&client, name).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> AuthMethodSettingArgs {
        AuthMethodSettingArgs {
            display_name: None,
            description: None,
            max_token_ttl: None,
            token_locality: None,
            config: None,
            kubernetes_host: None,
            kubernetes_ca_cert: None,
            kubernetes_service_account_jwt: None,
        }
    }

    #[test]
    fn update_preserves_unspecified_settings() {
        let stored =
            json!({"Description": "old", "Config": {"Host": "https://a", "CACert": "pem"}});
        let mut method = decode_with_nulls(&stored).unwrap();
        let change = AuthMethodSettingArgs {
            max_token_ttl: Some("5m".to_owned()),
            kubernetes_host: Some("https://b".to_owned()),
            ..settings()
        };
        change.apply(&mut method).unwrap();
        let expected = json!({
            "Description": "old", "MaxTokenTTL": "5m", "Config": {"Host": "https://b", "CACert": "pem"},
        });
        assert_eq!(json!(method), expected);
    }

    #[test]
    fn config_must_be_json_object() {
        let apply = |config: &str| {
            let mut method = AclAuthMethodRecord::default();
            let change = AuthMethodSettingArgs {
                config: Some(config.to_owned()),
                ..settings()
            };
            change.apply(&mut method).map(|()| json!(method))
        };
        assert_eq!(
            apply(r#"{"BoundIssuer": "x"}"#).unwrap(),
            json!({"Config": {"BoundIssuer": "x"}})
        );
        for wrong in ["", "[]", "BoundIssuer = \"x\""] {
            let refused = apply(wrong).unwrap_err().to_string();
            assert!(refused.starts_with("Error parsing JSON"), "{refused}");
        }
    }

    #[test]
    fn duplicate_config_key_is_rejected() {
        let error = parse_config("{\"BoundIssuer\": \"a\",\n\"BoundIssuer\": \"\"}").unwrap_err();
        assert!(error.message().contains("in lines 1 and 2"), "{error}");
    }
}
