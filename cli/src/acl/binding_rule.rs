//! `weft acl binding-rule create|read|update|list|delete`.

use clap::Args;
use serde_json::{Map, Value, json};
use weft_api::acl::AclBindingRuleRecord;

use super::record::{AUTH_METHODS, BINDING_RULES, print};
use super::text;
use crate::absent_objects::with_closest;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliFailure, CliResult};
use crate::output::note;
use crate::stored_record::decode_with_nulls;
use crate::with_client;

/// Manage binding rules, which determine what a login grants
#[derive(Args)]
#[command(
    after_help = "Examples:\n  weft acl binding-rule create -method=build -bind-type=role -bind-name=ops\n  weft acl binding-rule list -method=build"
)]
pub(super) struct BindingRuleArgs {
    #[command(subcommand)]
    what: BindingRuleSubcommand,
}

#[derive(clap::Subcommand)]
enum BindingRuleSubcommand {
    /// Create a binding rule
    #[command(
        after_help = "Examples:\n  weft acl binding-rule create -method=build -bind-type=service -bind-name='${value.service}'\n  weft acl binding-rule create -method=build -bind-type=role -bind-name=ops"
    )]
    Create(BindingRuleCreateArgs),
    /// Delete a binding rule; tokens from earlier logins are not affected
    #[command(
        after_help = "Examples:\n  weft acl binding-rule delete -id=4e1f…\n  weft acl binding-rule delete -o json -id=4e1f…"
    )]
    Delete(BindingRuleDeleteArgs),
    /// List the binding rules
    #[command(
        after_help = "Examples:\n  weft acl binding-rule list\n  weft acl binding-rule list -method=build"
    )]
    List(BindingRuleListArgs),
    /// Show a binding rule
    #[command(
        after_help = "Examples:\n  weft acl binding-rule read -id=4e1f…\n  weft acl binding-rule read -id=4e1f… -o json"
    )]
    Read(BindingRuleReadArgs),
    /// Change a binding rule
    ///
    /// Fields that no flag sets keep their values.
    #[command(
        after_help = "Examples:\n  weft acl binding-rule update -id=4e1f… -selector='\"ops\" in list.groups'\n  weft acl binding-rule update -id=4e1f… -description='for the night shift'"
    )]
    Update(BindingRuleUpdateArgs),
}

#[derive(Args)]
struct BindingRuleCreateArgs {
    /// Name of the auth method
    #[arg(long, value_name = "NAME")]
    method: String,
    #[command(flatten)]
    settings: BindingRuleSettingArgs,
    /// Also show the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Settings of a binding rule.
#[derive(Args)]
struct BindingRuleSettingArgs {
    /// Type of the grant for a login: service, node, policy, role or templated-policy; default: service
    #[arg(long, value_name = "TYPE")]
    bind_type: Option<String>,
    /// Name of the service, node, policy, role or templated policy; ${…} inserts a claim
    #[arg(long, value_name = "NAME")]
    bind_name: Option<String>,
    /// Variable of the templated policy: name=web; may be repeated
    #[arg(long, value_name = "VARIABLE=VALUE")]
    bind_vars: Vec<String>,
    /// Condition for the claims of the login; default: none
    #[arg(long, value_name = "EXPRESSION")]
    selector: Option<String>,
    /// Description of the rule
    #[arg(long)]
    description: Option<String>,
}

#[derive(Args)]
struct BindingRuleUpdateArgs {
    /// ID of the rule, or a unique prefix
    #[arg(long)]
    id: String,
    #[command(flatten)]
    settings: BindingRuleSettingArgs,
    /// Clear all fields that are not set by a flag, except for the auth method
    #[arg(long)]
    no_merge: bool,
    /// Also show the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct BindingRuleReadArgs {
    /// ID of the rule, or a unique prefix
    #[arg(long)]
    id: String,
    /// Also show the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct BindingRuleListArgs {
    /// Only list the rules of this auth method
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    /// Also show the Raft indexes
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct BindingRuleDeleteArgs {
    /// ID of the rule, or a unique prefix
    #[arg(long)]
    id: String,
    #[command(flatten)]
    client: ClientArgs,
}

impl BindingRuleSettingArgs {
    /// Applies the settings specified on the command line to `rule`.
    fn apply(&self, rule: &mut AclBindingRuleRecord) -> CliResult {
        for (field, value) in [
            (&mut rule.bind_type, &self.bind_type),
            (&mut rule.bind_name, &self.bind_name),
            (&mut rule.selector, &self.selector),
            (&mut rule.description, &self.description),
        ] {
            if let Some(value) = value {
                field.clone_from(value);
            }
        }
        if !self.bind_vars.is_empty() {
            rule.bind_vars = self.variables()?;
        } else if rule.bind_type != "templated-policy" {
            // The servers accept variables for templated policies only.
            rule.bind_vars = Value::Null;
        }
        Ok(())
    }

    fn variables(&self) -> Result<Value, CliFailure> {
        let pairs = self
            .bind_vars
            .iter()
            .map(|pair| match pair.split_once('=') {
                Some((name, value)) => Ok((name.to_owned(), json!(value))),
                None => Err(CliFailure::usage(format!(
                    "malformed -bind-vars argument: {pair:?}, expecting VariableName=Value"
                ))),
            });
        Ok(Value::Object(pairs.collect::<Result<Map<_, _>, _>>()?))
    }
}

pub(super) fn run(args: BindingRuleArgs) -> CliResult {
    match args.what {
        BindingRuleSubcommand::Create(args) => {
            with_client(&args.client, |client| create(client, &args))
        }
        BindingRuleSubcommand::Delete(args) => {
            with_client(&args.client, |client| delete(client, &args.id))
        }
        BindingRuleSubcommand::List(args) => {
            with_client(&args.client, |client| list(client, &args))
        }
        BindingRuleSubcommand::Read(args) => {
            with_client(&args.client, |client| read(client, &args))
        }
        BindingRuleSubcommand::Update(args) => {
            with_client(&args.client, |client| update(client, &args))
        }
    }
}

async fn create(client: AgentHttpClient, args: &BindingRuleCreateArgs) -> CliResult {
    let mut rule = without_settings(String::new(), args.method.clone());
    args.settings.apply(&mut rule)?;
    let rule = match BINDING_RULES.create(&client, &rule).await {
        Err(failure) if failure.message().contains("auth method with name") => {
            let closest = AUTH_METHODS.closest(&client, &args.method).await;
            return Err(with_closest(failure, closest));
        }
        result => result?,
    };
    print(&client, &rule, |rule| text::binding_rule(rule, args.meta))
}

fn without_settings(id: String, auth_method: String) -> AclBindingRuleRecord {
    AclBindingRuleRecord {
        id,
        auth_method,
        bind_type: "service".to_owned(),
        ..AclBindingRuleRecord::default()
    }
}

async fn update(client: AgentHttpClient, args: &BindingRuleUpdateArgs) -> CliResult {
    let id = BINDING_RULES.id_of(&client, &args.id).await?;
    let stored = BINDING_RULES.read(&client, &id, &[]).await?;
    let mut rule: AclBindingRuleRecord = decode_with_nulls(&stored)?;
    if args.no_merge {
        rule = without_settings(id, rule.auth_method);
    }
    args.settings.apply(&mut rule)?;
    let rule = BINDING_RULES.update(&client, &rule).await?;
    print(&client, &rule, |rule| text::binding_rule(rule, args.meta))
}

async fn read(client: AgentHttpClient, args: &BindingRuleReadArgs) -> CliResult {
    let id = BINDING_RULES.id_of(&client, &args.id).await?;
    let rule = BINDING_RULES.read(&client, &id, &[]).await?;
    print(&client, &rule, |rule| text::binding_rule(rule, args.meta))
}

async fn list(client: AgentHttpClient, args: &BindingRuleListArgs) -> CliResult {
    let method = args.method.iter().map(|name| ("authmethod", name.as_str()));
    let query: Vec<(&str, &str)> = method.collect();
    let rules = BINDING_RULES.list_for_user(&client, &query).await?;
    if let Some(method) = &args.method
        && rules.as_array().is_none_or(Vec::is_empty)
        && let Some(closest) = AUTH_METHODS.closest(&client, method).await
    {
        note!("warning: there is no auth method {method}; did you mean {closest}?");
    }
    print(&client, &rules, |rules: &Vec<_>| {
        text::binding_rules(rules, args.meta)
    })
}

async fn delete(client: AgentHttpClient, id: &str) -> CliResult {
    let id = BINDING_RULES.id_of(&client, id).await?;
    BINDING_RULES.delete(&client, &id).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_vars_are_cleared_when_bind_type_is_not_templated_policy() {
        let settings = |bind_type: Option<&str>, bind_vars: &[&str]| BindingRuleSettingArgs {
            bind_type: bind_type.map(str::to_owned),
            bind_name: None,
            bind_vars: bind_vars.iter().map(|text| (*text).to_owned()).collect(),
            selector: None,
            description: None,
        };
        let known = json!({"BindType": "templated-policy", "BindVars": {"name": "web"}});
        let apply = |settings: BindingRuleSettingArgs| {
            let mut rule = decode_with_nulls(&known).unwrap();
            settings.apply(&mut rule).map(|()| json!(rule))
        };
        assert_eq!(apply(settings(None, &[])).unwrap(), known);
        assert_eq!(
            apply(settings(None, &["name=api"])).unwrap()["BindVars"],
            json!({"name": "api"})
        );
        assert_eq!(
            apply(settings(Some("role"), &[])).unwrap(),
            json!({"BindType": "role"})
        );
        assert!(apply(settings(None, &["api"])).is_err());
    }
}
