//! `weft acl why`, a weft extension: prints the servers' explanation of an authorization decision.

use std::fmt::Write as _;

use serde::Deserialize;
use weft_base::terminal::printable_line;

use super::record::{TOKENS, print};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliFailure, CliResult};
use crate::with_client;

/// Explain why a token has or lacks a permission, and show the command that grants the permission
///
/// ACTION is a resource and an access level, such as service:write, key:read, node:read or operator:write. RESOURCE is the
/// name of the service, key, node and so on.
#[derive(clap::Args)]
#[command(
    override_usage = "weft acl why [OPTIONS] [TOKEN] ACTION [RESOURCE]",
    after_help = "Examples:\n  weft acl why service:write web\n  weft acl why 6a1253d2 key:read app/limits\n  weft acl why anonymous operator:read -o json"
)]
pub(super) struct WhyArgs {
    /// Accessor ID of the token, or a unique prefix (default: the current token), the action, and the resource name
    #[arg(required = true, num_args = 1..=3, value_name = "WORD")]
    words: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The parsed arguments.
#[derive(Debug, PartialEq, Eq)]
struct AclWhyQuery<'a> {
    /// Accessor ID of the token to check. If `None`, the caller's token is checked.
    accessor: Option<&'a str>,
    action: &'a str,
    name: &'a str,
}

/// The response of `/v1/acl/why`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AclWhyResponse {
    allowed: bool,
    #[serde(rename = "AccessorID")]
    accessor_id: String,
    description: String,
    resource: String,
    access: String,
    name: String,
    /// The deciding rule, or `None` if the default policy applies.
    rule: Option<AclWhyRule>,
    other_rules: Vec<AclWhyRule>,
    default_policy: String,
    cause: String,
    fix: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AclWhyRule {
    source: String,
    role: String,
    rule: String,
}

impl<'a> AclWhyQuery<'a> {
    /// Parses `[TOKEN] ACTION [RESOURCE]`. With two arguments, the action is identified by its access level suffix,
    /// such as `:write`.
    fn parse(words: &'a [String]) -> Result<Self, CliFailure> {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (accessor, action, name) = match words[..] {
            [action] => (None, action, ""),
            [action, name] if is_action(action) => (None, action, name),
            [accessor, action] => (Some(accessor), action, ""),
            [accessor, action, name] => (Some(accessor), action, name),
            _ => (None, "", ""),
        };
        if !is_action(action) {
            let text = format!("{action:?} is not an action");
            return Err(CliFailure::usage(text)
                .hint("write a resource and an access level: weft acl why service:write web"));
        }
        Ok(Self {
            accessor,
            action,
            name,
        })
    }
}

fn is_action(word: &str) -> bool {
    const LEVELS: [&str; 4] = ["read", "write", "list", "write-prefix"];
    word.split_once(':')
        .is_some_and(|(_, level)| LEVELS.contains(&level))
}

pub(super) fn run(args: &WhyArgs) -> CliResult {
    let question = AclWhyQuery::parse(&args.words)?;
    with_client(&args.client, |client| explain(client, question))
}

async fn explain(client: AgentHttpClient, question: AclWhyQuery<'_>) -> CliResult {
    let accessor = match question.accessor {
        Some(beginning) => TOKENS.id_of(&client, beginning).await?,
        None => String::new(),
    };
    let query = [
        ("accessor", accessor.as_str()),
        ("resource", question.action),
        ("name", question.name),
    ];
    let response = client.get("/v1/acl/why", &query).await?;
    print(&client, &response, describe)
}

fn describe(response: &AclWhyResponse) -> String {
    let decision = if response.allowed {
        "Allowed"
    } else {
        "Denied"
    };
    let name = match response.name.as_str() {
        "" => String::new(),
        name => format!(" on {name:?}"),
    };
    let mut lines = format!(
        "{decision}: {}:{}{name}\n{}\n\n",
        response.resource,
        response.access,
        printable_line(&response.cause)
    );
    // Writing into a String cannot fail.
    let mut fact = |name: &str, value: String| {
        let _ = writeln!(lines, "  {name:<9}  {}", printable_line(&value));
    };
    let accessor = &response.accessor_id;
    if !accessor.is_empty() {
        fact("token", format!("{accessor}  {}", response.description));
    }
    if let Some(rule) = &response.rule {
        fact("rule", describe_rule(rule));
    }
    for rule in &response.other_rules {
        fact("overruled", describe_rule(rule));
    }
    fact("default", response.default_policy.clone());
    let command = printable_line(&response.fix);
    if !command.is_empty() {
        let _ = writeln!(lines, "\nTo change it:\n  {command}");
    }
    lines
}

/// Formats a rule together with the policy or identity that defines the rule.
fn describe_rule(rule: &AclWhyRule) -> String {
    let role = match rule.role.as_str() {
        "" => String::new(),
        role => format!(" of role {role:?}"),
    };
    format!("{}  from {}{role}", rule.rule, rule.source)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_optional_token_and_resource_around_action() {
        let parse = |line: &str| -> String {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            match AclWhyQuery::parse(&words) {
                Ok(found) => format!(
                    "{} {} {}",
                    found.accessor.unwrap_or("-"),
                    found.action,
                    found.name
                ),
                Err(failure) => failure.to_string(),
            }
        };
        for (line, expected) in [
            ("service:write web", "- service:write web"),
            ("operator:read", "- operator:read "),
            ("6a12 operator:read", "6a12 operator:read "),
            ("6a12 key:read a:b", "6a12 key:read a:b"),
            // A KV key name may look like an action.
            ("key:read a:read", "- key:read a:read"),
            ("web service:write", "web service:write "),
            ("service web", "\"web\" is not an action"),
            ("service:all web", "\"web\" is not an action"),
        ] {
            assert_eq!(parse(line), expected, "{line}");
        }
    }

    #[test]
    fn explanation_ends_with_suggested_fix_command() {
        let response = json!({
            "Allowed": false, "AccessorID": "a1", "Description": "ci", "Resource": "service", "Access": "write", "Name": "web",
            "Rule": {"Source": "policy \"no-web\"", "Role": "", "Rule": "service \"web\" { policy = \"deny\" }"},
            "OtherRules": [{"Source": "policy \"all\"", "Role": "ops", "Rule": "service_prefix \"\" { policy = \"write\" }"}],
            "DefaultPolicy": "deny", "Cause": "It is denied.", "Fix": "weft acl policy delete -id p1",
        });
        assert_eq!(
            describe(&weft_api::decode(&response).unwrap()),
            "Denied: service:write on \"web\"\nIt is denied.\n\n  token      a1  ci\n  \
             rule       service \"web\" { policy = \"deny\" }  from policy \"no-web\"\n  \
             overruled  service_prefix \"\" { policy = \"write\" }  from policy \"all\" of role \"ops\"\n  \
             default    deny\n\nTo change it:\n  weft acl policy delete -id p1\n"
        );
    }
}
