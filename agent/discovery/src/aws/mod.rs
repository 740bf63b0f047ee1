//! Discovers Amazon EC2 instances by tag.
//!
//! See `DescribeInstances` in the EC2 API reference.

mod credentials;
mod metadata;
mod profile;
mod roles;
mod signature;

use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Request, Uri};
use roxmltree::{Document, Node};
use weft_config::cloud_join::CloudJoinQuery;
use weft_outbound::form_encoded;

use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::http_client::{CloudHttpClient, CloudResponse, truncate_message};
use crate::{ADDRESSES_MAX, PAGES_MAX};
use credentials::AwsCredentials;
use metadata::InstanceMetadata;
use signature::{SignedParts, SigningScope, authorization, timestamp};

const OPERATION: &str = "ec2:DescribeInstances";
const FORM: &str = "application/x-www-form-urlencoded; charset=utf-8";

pub(crate) async fn addresses(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
) -> Result<Vec<String>, DiscoveryError> {
    let metadata = InstanceMetadata::new(context)?;
    let region = region(context, query, &metadata).await?;
    let caller = AwsCaller {
        client: CloudHttpClient::for_api(context)?,
        credentials: credentials::find(context, query, &metadata, &region).await?,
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
        let invalid = || DiscoveryError::Setting(format!("{:?} is not a URL", self.url));
        let uri: Uri = self.url.parse().map_err(|_| invalid())?;
        let host = uri.authority().ok_or_else(invalid)?.as_str();
        let mut headers = vec![("content-type", FORM), ("host", host), ("x-amz-date", now)];
        let session_token = self.credentials.session_token.as_ref();
        if let Some(token) = session_token {
            headers.push(("x-amz-security-token", token.reveal().as_str()));
        }
        let signed = SignedParts {
            method: "POST",
            path: uri.path(),
            query: "",
            headers: &headers,
            body: form.as_bytes(),
        };
        let scope = SigningScope {
            region: &self.region,
            service: self.service,
            timestamp: now,
        };
        let mut request = Request::post(uri.clone())
            .header(CONTENT_TYPE, FORM)
            .header(HOST, host)
            .header("x-amz-date", now)
            .header(
                AUTHORIZATION,
                authorization(&signed, &scope, &self.credentials),
            );
        if let Some(token) = session_token {
            request = request.header("x-amz-security-token", token.reveal().as_str());
        }
        self.client.send(request, form.to_owned()).await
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
