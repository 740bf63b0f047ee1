//! Discovers Amazon EC2 instances by tag.
//!
//! See `DescribeInstances` in the EC2 API reference.

mod credentials;
mod ecs;
mod login;
mod metadata;
mod profile;
mod roles;
pub(crate) mod s3;
mod signature;

use std::collections::BTreeMap;

use http::Request;
use roxmltree::{Document, Node};
use weft_config::cloud_join::CloudJoinQuery;
use weft_login::SignedAwsRequest;
use weft_outbound::form_encoded;

use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::http_client::{CloudHttpClient, CloudResponse, truncate_message};
use crate::{ADDRESSES_MAX, PAGES_MAX};
use metadata::InstanceMetadata;
use signature::{SigningScope, signed_headers, timestamp};

pub use credentials::AwsCredentials;
pub use ecs::{EcsContainer, EcsContainerStatus, EcsHealth, EcsTask, ecs_container_name, ecs_task};
pub use login::{AwsLoginOptions, aws_bearer_token};

const OPERATION: &str = "ec2:DescribeInstances";
const NO_ROLE_REMEDY: &str = "give the instance an IAM role that allows ec2:DescribeInstances, or set \
                              access_key_id and secret_access_key, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";

pub(crate) async fn addresses(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
) -> Result<Vec<String>, DiscoveryError> {
    let metadata = InstanceMetadata::new(context)?;
    let region = region(context, query, &metadata).await?;
    let parameters = AwsCredentials::new(
        query.get("access_key_id"),
        query.get("secret_access_key"),
        query.get("session_token"),
    );
    let credentials = match parameters {
        Some(given) => given,
        None => credentials::find(context, &metadata, &region, NO_ROLE_REMEDY).await?,
    };
    let caller = AwsCaller {
        client: CloudHttpClient::for_api(context)?,
        credentials,
        url: match query.get("endpoint") {
            Some(endpoint) => endpoint.to_owned(),
            None => api_url(context, "EC2", &context.endpoints.aws_ec2, &region),
        },
        region,
        service: "ec2",
    };
    let tag = format!("tag:{}", query.get("tag_key").unwrap_or_default());
    let address_type = query.get("addr_type").unwrap_or("private_v4");
    let mut found = Vec::new();
    let mut next = String::new();
    for _ in 0..PAGES_MAX {
        let mut fields = vec![
            ("Action", "DescribeInstances"),
            ("Version", "2016-11-15"),
            ("Filter.1.Name", tag.as_str()),
            (
                "Filter.1.Value.1",
                query.get("tag_value").unwrap_or_default(),
            ),
            ("Filter.2.Name", "instance-state-name"),
            ("Filter.2.Value.1", "running"),
            ("MaxResults", "200"),
        ];
        if !next.is_empty() {
            fields.push(("NextToken", next.as_str()));
        }
        let now = timestamp(context.clock.wall());
        let response = caller.call(&form_encoded(&fields), &now).await?;
        if !response.status.is_success() {
            return Err(refusal(OPERATION, &response));
        }
        let page = Ec2Page::parse(&response, address_type)?;
        found.extend(page.addresses);
        match page.next_token {
            Some(token) if found.len() <= ADDRESSES_MAX => next = token,
            _ => return Ok(found),
        }
    }
    Err(DiscoveryError::too_many_pages(OPERATION))
}

async fn region(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
    metadata: &InstanceMetadata<'_>,
) -> Result<String, DiscoveryError> {
    let variables = || context.variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]);
    if let Some(region) = query.get("region").or_else(variables) {
        return Ok(region.to_owned());
    }
    let found = metadata.get("placement/region").await;
    found.map_err(|error| {
        DiscoveryError::Setting(format!(
            "the region is unknown: set region=… outside of AWS ({error})"
        ))
    })
}

/// Returns the API domain of the AWS partition that contains `region`.
fn partition_domain(region: &str) -> &'static str {
    let others = [
        ("cn-", "amazonaws.com.cn"),
        ("eusc-", "amazonaws.eu"),
        ("us-iso-", "c2s.ic.gov"),
        ("us-isob-", "sc2s.sgov.gov"),
        ("eu-isoe-", "cloud.adc-e.uk"),
        ("us-isof-", "csp.hci.ic.gov"),
    ];
    let found = others
        .into_iter()
        .find(|(prefix, _)| region.starts_with(prefix));
    found.map_or("amazonaws.com", |(_, domain)| domain)
}

/// Returns the endpoint URL for an AWS service. Uses the environment override if set, and otherwise fills in the
/// `usual` URL template.
fn api_url(context: &DiscoveryContext, service: &str, usual: &str, region: &str) -> String {
    match context.variable(&[&format!("AWS_ENDPOINT_URL_{service}"), "AWS_ENDPOINT_URL"]) {
        Some(url) => url.to_owned(),
        None => usual
            .replace("{region}", region)
            .replace("{domain}", partition_domain(region)),
    }
}

struct AwsCaller {
    client: CloudHttpClient,
    credentials: AwsCredentials,
    url: String,
    region: String,
    service: &'static str,
}

impl AwsCaller {
    async fn call(&self, form: &str, now: &str) -> Result<CloudResponse, DiscoveryError> {
        let signed = self.sign(form, BTreeMap::new(), now)?;
        let headers = signed.headers.iter();
        let request = headers.fold(Request::post(&signed.url), |request, (name, value)| {
            request.header(name, value)
        });
        self.client.send(request, signed.body).await
    }

    fn sign(
        &self,
        form: &str,
        headers: BTreeMap<String, String>,
        now: &str,
    ) -> Result<SignedAwsRequest, DiscoveryError> {
        let scope = SigningScope {
            region: &self.region,
            service: self.service,
            timestamp: now,
        };
        Ok(SignedAwsRequest {
            url: self.url.clone(),
            headers: signed_headers(&self.url, form, headers, &scope, &self.credentials)?,
            body: form.to_owned(),
        })
    }
}

fn refusal(operation: &'static str, response: &CloudResponse) -> DiscoveryError {
    let text = response.text();
    let document = Document::parse(&text).ok();
    let field = |name: &str| {
        let mut nodes = document.as_ref()?.descendants();
        nodes
            .find(|node| node.tag_name().name() == name)?
            .text()
            .map(str::to_owned)
    };
    let code = field("Code").unwrap_or_default();
    let remedy = match code.as_str() {
        "UnauthorizedOperation" => {
            "Allow ec2:DescribeInstances for these credentials, in a policy of their user or role"
        }
        "AccessDenied" | "InvalidIdentityToken" => "Check the trust policy of the role",
        "RequestExpired" => "Correct the clock of this machine",
        "RequestLimitExceeded" => "Retry later, or raise retry_interval",
        "AuthFailure" | "SignatureDoesNotMatch" | "InvalidClientTokenId" => {
            "Check the access key and its secret"
        }
        _ => "Check region, endpoint and credentials",
    };
    let answer = match field("Message") {
        Some(message) => format!("{code}: {message}"),
        None => text.clone(),
    };
    response.refused(operation, truncate_message(&answer), remedy.to_owned())
}

struct Ec2Page {
    addresses: Vec<String>,
    next_token: Option<String>,
}

impl Ec2Page {
    fn parse(response: &CloudResponse, address_type: &str) -> Result<Self, DiscoveryError> {
        let text = response.text();
        let document =
            Document::parse(&text).map_err(|error| DiscoveryError::unusable(OPERATION, error))?;
        let root = document.root_element();
        let instances = items(root, "reservationSet")
            .flat_map(|reservation| items(reservation, "instancesSet"))
            .filter(|instance| {
                let state = child(*instance, "instanceState");
                state.and_then(|state| child_text(state, "name")) == Some("running")
            });
        let addresses = instances.flat_map(|instance| match address_type {
            "public_v6" => ipv6_addresses(instance),
            "public_v4" => child_text(instance, "ipAddress").into_iter().collect(),
            _ => child_text(instance, "privateIpAddress")
                .into_iter()
                .collect(),
        });
        Ok(Self {
            addresses: addresses.map(str::to_owned).collect(),
            next_token: child_text(root, "nextToken").map(str::to_owned),
        })
    }
}

fn ipv6_addresses<'a>(instance: Node<'a, '_>) -> Vec<&'a str> {
    items(instance, "networkInterfaceSet")
        .flat_map(|interface| items(interface, "ipv6AddressesSet"))
        .filter_map(|address| child_text(address, "ipv6Address"))
        .collect()
}

fn child<'a, 'i>(node: Node<'a, 'i>, name: &str) -> Option<Node<'a, 'i>> {
    node.children().find(|node| node.tag_name().name() == name)
}

/// Returns the text of the named child element, or `None` if the element is missing or empty.
fn child_text<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    child(node, name)?.text().filter(|text| !text.is_empty())
}

/// Returns the `item` elements in the child element named `list`.
fn items<'a, 'i: 'a>(
    node: Node<'a, 'i>,
    list: &str,
) -> impl Iterator<Item = Node<'a, 'i>> + use<'a, 'i> {
    let list = child(node, list).into_iter();
    list.flat_map(|list| list.children())
        .filter(|node| node.tag_name().name() == "item")
}
