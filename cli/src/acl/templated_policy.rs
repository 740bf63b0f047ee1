//! `weft acl templated-policy list|read|preview`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytes::Bytes;
use clap::Args;
use http::Method;
use weft_api::acl::AclTemplateDescription;

use super::grants::{TemplateVariableArgs, templated_policies};
use super::record::print;
use super::text;
use crate::absent_objects::{closest_existing, with_closest};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::with_client;

const TEMPLATES: &str = "/v1/acl/templated-policies";

/// Templated policies, keyed by name.
type AclTemplateList = BTreeMap<String, AclTemplateDescription>;

/// Show templated policies: predefined rules for services, agents and DNS
#[derive(Args)]
#[command(
    after_help = "Examples:\n  weft acl templated-policy list\n  weft acl templated-policy preview -name=builtin/service -var=name:web"
)]
pub(super) struct TemplatedPolicyCommandArgs {
    #[command(subcommand)]
    what: TemplatedPolicySubcommand,
}

#[derive(clap::Subcommand)]
enum TemplatedPolicySubcommand {
    /// List the templated policies
    #[command(
        after_help = "Examples:\n  weft acl templated-policy list\n  weft acl templated-policy list -o json"
    )]
    List(TemplatedPolicyListArgs),
    /// Render the rules of a templated policy with the given variables
    #[command(
        after_help = "Examples:\n  weft acl templated-policy preview -name=builtin/dns\n  weft acl templated-policy preview -name=builtin/service -var=name:web"
    )]
    Preview(TemplatedPolicyPreviewArgs),
    /// Show the description and variables of a templated policy
    #[command(
        after_help = "Examples:\n  weft acl templated-policy read -name=builtin/service\n  weft acl templated-policy read -name=builtin/service -meta"
    )]
    Read(TemplatedPolicyReadArgs),
}

#[derive(Args)]
struct TemplatedPolicyListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct TemplatedPolicyReadArgs {
    /// Name of the templated policy
    #[arg(long)]
    name: String,
    /// Also show the template and the schema of its variables
    #[arg(long)]
    meta: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct TemplatedPolicyPreviewArgs {
    /// Name of the templated policy
    #[arg(long, required_unless_present = "file")]
    name: Option<String>,
    /// File with one templated policy, instead of -name and -var
    #[arg(long, conflicts_with = "name")]
    file: Option<String>,
    #[command(flatten)]
    variables: TemplateVariableArgs,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: TemplatedPolicyCommandArgs) -> CliResult {
    match args.what {
        TemplatedPolicySubcommand::List(args) => with_client(&args.client, list),
        TemplatedPolicySubcommand::Preview(args) => {
            with_client(&args.client, |client| preview(client, &args))
        }
        TemplatedPolicySubcommand::Read(args) => {
            with_client(&args.client, |client| read(client, &args))
        }
    }
}

async fn list(client: AgentHttpClient) -> CliResult {
    let templates = client.get(TEMPLATES, &[]).await?;
    print(&client, &templates, |templates: &AclTemplateList| {
        templates.keys().map(|name| format!("{name}\n")).collect()
    })
}

/// Adds a spelling suggestion to the error for an unknown template.
async fn with_suggestion(client: &AgentHttpClient, name: &str, failure: CliFailure) -> CliFailure {
    if !failure.has_exit(CliExit::Negative) {
        return failure;
    }
    let templates: AclTemplateList = client.get_as(TEMPLATES, &[]).await.unwrap_or_default();
    let with_prefix = format!("builtin/{name}");
    if templates.contains_key(&with_prefix) {
        return with_closest(failure, Some(with_prefix));
    }
    with_closest(failure, closest_existing(name, templates.into_keys()))
}

async fn read(client: AgentHttpClient, args: &TemplatedPolicyReadArgs) -> CliResult {
    let name = crate::require_path_segment(&args.name)?;
    let path = format!("/v1/acl/templated-policy/name/{name}");
    let template = match client.get(&path, &[]).await {
        Ok(template) => template,
        Err(failure) => return Err(with_suggestion(&client, name, failure).await),
    };
    print(&client, &template, |template| describe(template, args.meta))
}

fn describe(template: &AclTemplateDescription, meta: bool) -> String {
    let name = &template.template_name;
    let schema = &template.schema;
    let (variables, example) = if schema.is_empty() {
        (" None", "")
    } else {
        ("\n\tName: String - Required", " -var name:NAME")
    };
    let description = &template.description;
    let mut lines = format!(
        "Name:            {name}\nDescription:     {description}\nInput variables:{variables}\nExample usage:\n\t\
         weft acl token create -templated-policy {name}{example}\n"
    );
    if meta && !schema.is_empty() {
        // Writing into a String cannot fail.
        let _ = writeln!(lines, "Schema:\n{schema}\n");
    }
    if meta {
        let _ = writeln!(lines, "Raw Template:\n{}", template.template);
    }
    lines
}

async fn preview(client: AgentHttpClient, args: &TemplatedPolicyPreviewArgs) -> CliResult {
    let name = args.name.as_deref();
    let file = args.file.as_deref();
    let policies = templated_policies(name, file, &args.variables)?;
    let [policy] = &policies[..] else {
        let text = "Can only preview a single templated policy at a time.";
        return Err(CliFailure::usage(text));
    };
    let name = &policy.template_name;
    let path = format!("/v1/acl/templated-policy/preview/{name}");
    let variables = Bytes::from(policy.template_variables.to_string());
    let response = match client.call(Method::POST, &path, &[], variables).await {
        Ok(response) => response,
        Err(failure) => {
            let failure = failure.context("Failed to generate the templated policy preview");
            return Err(with_suggestion(&client, name, failure).await);
        }
    };
    print(&client, &response.json()?, |policy| {
        text::policy(policy, false)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn usage_example_includes_required_variables() {
        let template = json!({"TemplateName": "builtin/service", "Description": "d", "Schema": "{}", "Template": "t"});
        let mut template: AclTemplateDescription = weft_api::decode(&template).unwrap();
        assert_eq!(
            describe(&template, false),
            "Name:            builtin/service\nDescription:     d\nInput variables:\n\tName: String - Required\n\
             Example usage:\n\tweft acl token create -templated-policy builtin/service -var name:NAME\n"
        );
        assert!(describe(&template, true).ends_with("Schema:\n{}\n\nRaw Template:\nt\n"));
        template.schema.clear();
        let text = describe(&template, false);
        assert!(text.contains("Input variables: None\n") && text.ends_with("builtin/service\n"));
    }
}
