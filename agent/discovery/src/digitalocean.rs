//! Discovers DigitalOcean droplets by tag.
//!
//! See "List All Droplets" in the DigitalOcean API reference.

use http::header::AUTHORIZATION;
use http::{Request, StatusCode};
use serde::Deserialize;
use weft_config::cloud_join::CloudJoinQuery;
use weft_outbound::form_encoded;

use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::http_client::CloudHttpClient;
use crate::{ADDRESSES_MAX, PAGES_MAX};

const OPERATION: &str = "the list of droplets";
/// Environment variables from which DigitalOcean's tools read the API token.
const TOKEN_VARIABLES: [&str; 2] = ["DIGITALOCEAN_TOKEN", "DIGITALOCEAN_ACCESS_TOKEN"];

#[derive(Deserialize)]
struct DropletPage {
    droplets: Vec<Droplet>,
    #[serde(default)]
    links: PageLinks,
}

#[derive(Deserialize)]
struct Droplet {
    status: String,
    region: DropletRegion,
    networks: DropletNetworks,
}

#[derive(Deserialize)]
struct DropletRegion {
    slug: String,
}

#[derive(Deserialize)]
struct DropletNetworks {
    #[serde(default)]
    v4: Vec<DropletAddress>,
}

#[derive(Deserialize)]
struct DropletAddress {
    ip_address: String,
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Default, Deserialize)]
struct PageLinks {
    #[serde(default)]
    pages: OtherPages,
}

#[derive(Default, Deserialize)]
struct OtherPages {
    next: Option<String>,
}

pub(crate) async fn addresses(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
) -> Result<Vec<String>, DiscoveryError> {
    let variables = || context.variable(&TOKEN_VARIABLES);
    let token = query.get("api_token").or_else(variables);
    let token = token.ok_or_else(|| DiscoveryError::NoCredentials {
        provider: "digitalocean",
        remedy: "set api_token, or DIGITALOCEAN_TOKEN in the agent's environment".to_owned(),
    })?;
    let client = CloudHttpClient::for_api(context)?;
    let region = query.get("region");
    let mut found = Vec::new();
    for page in 1..=PAGES_MAX {
        let fields = form_encoded(&[
            ("tag_name", query.get("tag_name").unwrap_or_default()),
            ("per_page", "200"),
            ("page", &page.to_string()),
        ]);
        let url = format!("{}/v2/droplets?{fields}", context.endpoints.digitalocean);
        let request = Request::get(url).header(AUTHORIZATION, format!("Bearer {token}"));
        let response = client.send(request, "").await?;
        let page: DropletPage = response.json(OPERATION, remedy)?;
        let droplets = page.droplets.into_iter().filter(|droplet| {
            droplet.status == "active" && region.is_none_or(|slug| slug == droplet.region.slug)
        });
        let private = droplets.filter_map(|droplet| {
            let mut addresses = droplet.networks.v4.into_iter();
            addresses.find(|address| address.kind == "private")
        });
        found.extend(private.map(|address| address.ip_address));
        if page.links.pages.next.is_none() || found.len() > ADDRESSES_MAX {
            return Ok(found);
        }
    }
    Err(DiscoveryError::too_many_pages(OPERATION))
}

fn remedy(status: StatusCode) -> String {
    match status {
        StatusCode::UNAUTHORIZED => "Check api_token: it may have expired",
        StatusCode::FORBIDDEN => "Give the token the scopes droplet:read and tag:read",
        _ => "Retry later",
    }
    .to_owned()
}
