//! `weft services update`: changes the tags, metadata and weights of an instance in place.

use serde_json::json;
use weft_config::definition::{InPlaceUpdate, WeightsUpdate};

use super::{meta_pairs, with_instance_hint};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliFailure, CliResult};
use crate::output;
use crate::service_names::locate;

#[derive(clap::Args)]
pub(super) struct ServiceUpdateArgs {
    /// ID of the service instance
    id: String,
    /// Tag to add; may be repeated
    #[arg(long, value_name = "TAG")]
    add_tag: Vec<String>,
    /// Tag to remove; may be repeated
    #[arg(long, value_name = "TAG")]
    remove_tag: Vec<String>,
    /// Metadata to set; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    /// Metadata key to remove; may be repeated
    #[arg(long, value_name = "KEY")]
    remove_meta: Vec<String>,
    /// Weight of the instance while its checks pass
    #[arg(long, value_name = "WEIGHT")]
    passing_weight: Option<u16>,
    /// Weight of the instance while a check has a warning
    #[arg(long, value_name = "WEIGHT")]
    warning_weight: Option<u16>,
    /// Update only if the instance still has this content hash, which weft services show prints
    #[arg(long, value_name = "HASH")]
    cas: Option<String>,
    /// Discard all earlier updates first
    #[arg(long)]
    reset: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

impl ServiceUpdateArgs {
    fn update(&self) -> Result<InPlaceUpdate, CliFailure> {
        let update = InPlaceUpdate {
            add_tags: self.add_tag.clone(),
            remove_tags: self.remove_tag.iter().cloned().collect(),
            set_meta: meta_pairs(&self.meta)?,
            remove_meta: self.remove_meta.iter().cloned().collect(),
            weights: WeightsUpdate {
                passing: self.passing_weight.map(u32::from),
                warning: self.warning_weight.map(u32::from),
            },
        };
        if update.is_empty() && !self.reset {
            return Err(CliFailure::usage("no change was given").hint(
                "use -add-tag, -remove-tag, -meta, -remove-meta, -passing-weight, \
                 -warning-weight or -reset",
            ));
        }
        Ok(update)
    }
}

pub(super) async fn run(client: AgentHttpClient, args: &ServiceUpdateArgs) -> CliResult {
    let body = json!(args.update()?).to_string();
    let (client, id) = locate(&client, &args.id).await;
    let path = format!(
        "/v1/agent/service/update/{}",
        crate::require_path_segment(&id)?
    );
    let cas = args.cas.as_deref().map(|hash| ("cas", hash));
    let query: Vec<_> = cas
        .into_iter()
        .chain(args.reset.then_some(("reset", "")))
        .collect();
    let response = client
        .send(http::Method::PUT, &path, &query, body.into())
        .await?;
    // An agent without this endpoint matches the path with the endpoint that reads a service.
    if response.status == http::StatusCode::METHOD_NOT_ALLOWED {
        return Err(super::agent_too_old("update a service in place"));
    }
    if !response.status.is_success() {
        return Err(with_instance_hint(&client, &id, response.failure_of_status()).await);
    }
    output::print_result(
        client.format(),
        format!("Updated service: {id}"),
        response.json()?,
    )
}
