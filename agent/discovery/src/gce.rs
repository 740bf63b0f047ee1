//! Discovers Google Compute Engine instances by network tag or label.
//!
//! See `instances.aggregatedList` in the Compute Engine API reference.

use std::collections::BTreeMap;

use http::header::AUTHORIZATION;
use http::{Request, StatusCode};
use regex::Regex;
use serde::Deserialize;
use weft_config::cloud_join::CloudJoinQuery;
use weft_outbound::{escape, form_encoded};

use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::google_credentials::{access_token, metadata};
use crate::http_client::CloudHttpClient;
use crate::{ADDRESSES_MAX, PAGES_MAX};

const OPERATION: &str = "compute.instances.list";
/// Response fields to request. Without this mask, each instance adds several kilobytes to the response.
const FIELDS: &str =
    "nextPageToken,items/*/instances(status,networkInterfaces/networkIP,tags/items,labels)";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GceInstancePage {
    /// Instances grouped by zone, keyed by `zones/ZONE`.
    #[serde(default)]
    items: BTreeMap<String, ZoneInstances>,
    next_page_token: Option<String>,
}

#[derive(Deserialize)]
struct ZoneInstances {
    #[serde(default)]
    instances: Vec<GceInstance>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GceInstance {
    status: String,
    #[serde(default)]
    network_interfaces: Vec<GceInterface>,
    #[serde(default)]
    tags: GceTags,
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct GceInterface {
    #[serde(rename = "networkIP")]
    address: Option<String>,
}

#[derive(Default, Deserialize)]
struct GceTags {
    #[serde(default)]
    items: Vec<String>,
}

pub(crate) async fn addresses(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
) -> Result<Vec<String>, DiscoveryError> {
    let project = match query.get("project_name") {
        Some(project) => project.to_owned(),
        None => {
            let found = metadata(context, "project/project-id").await;
            found.map_err(|error| {
                let message = format!(
                    "the project is unknown: set project_name=… outside of Compute Engine ({error})"
                );
                DiscoveryError::Setting(message)
            })?
        }
    };
    let token = access_token(context, query).await?;
    let client = CloudHttpClient::for_api(context)?;
    let zones = zones(query)?;
    let filter = filter(query);
    let mut found = Vec::new();
    let mut next = String::new();
    for _ in 0..PAGES_MAX {
        let fields = form_encoded(&[
            ("filter", filter.as_str()),
            ("fields", FIELDS),
            ("maxResults", "500"),
            ("pageToken", next.as_str()),
        ]);
        let url = format!(
            "{}/projects/{}/aggregated/instances?{fields}",
            context.endpoints.gce_compute,
            escape(&project)
        );
        let request = Request::get(url).header(AUTHORIZATION, format!("Bearer {}", token.reveal()));
        let response = client.send(request, "").await?;
        let page: GceInstancePage = response.json(OPERATION, |status| remedy(status, &project))?;
        let instances = page
            .items
            .into_iter()
            .filter(|(zone, _)| zones.is_match(zone.trim_start_matches("zones/")))
            .flat_map(|(_, zone)| zone.instances)
            .filter(|instance| instance.status == "RUNNING" && is_wanted(instance, query));
        let first_addresses = instances.filter_map(|instance| {
            let interface = instance.network_interfaces.into_iter().next()?;
            interface.address
        });
        found.extend(first_addresses);
        match page.next_page_token {
            Some(token) if found.len() <= ADDRESSES_MAX => next = token,
            _ => return Ok(found),
        }
    }
    Err(DiscoveryError::too_many_pages(OPERATION))
}

/// Compiles `zone_pattern`, anchored so that it must match the entire zone name.
fn zones(query: &CloudJoinQuery) -> Result<Regex, DiscoveryError> {
    let pattern = query.get("zone_pattern").unwrap_or(".*");
    Regex::new(&format!("^(?:{pattern})$"))
        .map_err(|error| DiscoveryError::Setting(format!("zone_pattern: {error}")))
}

/// Builds the API's filter expression. The filter only reduces the response size, and [`is_wanted`] makes the final
/// selection.
fn filter(query: &CloudJoinQuery) -> String {
    let tag = query
        .get("tag_value")
        .map(|tag| format!("(tags.items:{tag:?})"));
    let label = query.get("label_key").zip(query.get("label_value"));
    let label = label.map(|(key, value)| format!("(labels.{key}={value:?})"));
    let terms: Vec<String> = tag.into_iter().chain(label).collect();
    terms.join(" AND ")
}

fn is_wanted(instance: &GceInstance, query: &CloudJoinQuery) -> bool {
    let has_tag = |tag: &str| instance.tags.items.iter().any(|other| other == tag);
    let label = query
        .get("label_key")
        .and_then(|key| instance.labels.get(key));
    let has_label = |value: &str| label.is_some_and(|label| label == value);
    query.get("tag_value").is_none_or(has_tag) && query.get("label_value").is_none_or(has_label)
}

fn remedy(status: StatusCode, project: &str) -> String {
    match status {
        StatusCode::FORBIDDEN => format!(
            "Grant compute.instances.list in the project {project:?}, for example by the role roles/compute.viewer; \
             an instance also needs the access scope compute-ro"
        ),
        StatusCode::NOT_FOUND => format!("Check project_name: there is no project {project:?}"),
        _ => "Check the credentials".to_owned(),
    }
}
