//! Discovers Azure virtual machines by network interface tag or by scale set.
//!
//! See "Network Interfaces", "Virtual Machines - List All" and "Virtual Machine Scale Set VMs - List" in the Azure REST
//! API reference, and "Client credentials flow" and "Managed identities" in the Microsoft identity platform docs.

use std::collections::{BTreeMap, BTreeSet};

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, StatusCode, Uri};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use weft_config::cloud_join::CloudJoinQuery;
use weft_identity::Secret;
use weft_outbound::{escape, form_encoded};

use crate::PAGES_MAX;
use crate::context::DiscoveryContext;
use crate::error::DiscoveryError;
use crate::http_client::CloudHttpClient;

const INTERFACES: &str = "Microsoft.Network/networkInterfaces/read";
const MACHINES: &str = "Microsoft.Compute/virtualMachines/read";
const SCALE_SET: &str = "Microsoft.Compute/virtualMachineScaleSets/*/read";
/// The OAuth resource for which access tokens are requested.
const RESOURCE: &str = "https://management.azure.com/";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AzurePage<T> {
    value: Vec<T>,
    next_link: Option<String>,
}

#[derive(Deserialize)]
struct AzureInterface {
    #[serde(default)]
    tags: BTreeMap<String, String>,
    properties: InterfaceProperties,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct InterfaceProperties {
    #[serde(default)]
    ip_configurations: Vec<IpConfiguration>,
    /// `None` if the interface is not attached to a virtual machine.
    virtual_machine: Option<AzureReference>,
}

#[derive(Deserialize)]
struct AzureReference {
    id: String,
}

#[derive(Deserialize)]
struct IpConfiguration {
    properties: IpProperties,
}

#[derive(Deserialize)]
struct IpProperties {
    #[serde(rename = "privateIPAddress")]
    address: Option<String>,
}

#[derive(Deserialize)]
struct AzureMachine {
    id: String,
    #[serde(default)]
    properties: Value,
}

#[derive(Deserialize)]
struct AzureToken {
    access_token: String,
}

/// Calls Azure's API for one subscription.
struct AzureCaller<'a> {
    client: CloudHttpClient,
    /// Base URL of the API. The access token is sent only to this origin.
    base: &'a str,
    token: Secret<String>,
}

pub(crate) async fn addresses(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
) -> Result<Vec<String>, DiscoveryError> {
    let variables = || context.variable(&["ARM_SUBSCRIPTION_ID", "AZURE_SUBSCRIPTION_ID"]);
    let subscription = query.get("subscription_id").or_else(variables);
    let subscription = subscription.ok_or_else(|| {
        let message = "provider=azure needs subscription_id, or ARM_SUBSCRIPTION_ID in the \
                       agent's environment";
        DiscoveryError::Setting(message.to_owned())
    })?;
    let caller = AzureCaller {
        client: CloudHttpClient::for_api(context)?,
        base: &context.endpoints.azure_management,
        token: access_token(context, query).await?,
    };
    let subscription = format!("/subscriptions/{}", escape(subscription));
    let scale_set = query.get("resource_group").zip(query.get("vm_scale_set"));
    let (interfaces, running) = match scale_set {
        Some((group, name)) => {
            let set = format!(
                "{subscription}/resourceGroups/{}/providers/Microsoft.Compute/virtualMachineScaleSets/{}",
                escape(group),
                escape(name)
            );
            // The network and compute APIs are versioned independently, so the `api-version` values differ.
            let interfaces = format!("{set}/networkInterfaces?api-version=2018-10-01");
            let machines =
                format!("{set}/virtualMachines?api-version=2024-07-01&$expand=instanceView");
            (
                caller.list(&interfaces, SCALE_SET).await?,
                caller.running_machines(&machines, SCALE_SET).await?,
            )
        }
        None => {
            let interfaces = format!(
                "{subscription}/providers/Microsoft.Network/networkInterfaces?api-version=2024-05-01"
            );
            let machines = format!(
                "{subscription}/providers/Microsoft.Compute/virtualMachines?api-version=2024-07-01&statusOnly=true"
            );
            (
                caller.list(&interfaces, INTERFACES).await?,
                caller.running_machines(&machines, MACHINES).await?,
            )
        }
    };
    let tag = query.get("tag_name").zip(query.get("tag_value"));
    Ok(private_addresses(interfaces, tag, running.as_ref()))
}

/// Returns the private addresses of the matching interfaces. `running` contains the lowercase ids of the running
/// machines, or is `None` if their state is unknown.
fn private_addresses(
    interfaces: Vec<AzureInterface>,
    tag: Option<(&str, &str)>,
    running: Option<&BTreeSet<String>>,
) -> Vec<String> {
    let has_tag = |interface: &AzureInterface| {
        tag.is_none_or(|(name, value)| interface.tags.get(name).is_some_and(|its| its == value))
    };
    let is_running = |interface: &AzureInterface| {
        let machine = interface.properties.virtual_machine.as_ref();
        machine.is_some_and(|machine| {
            running.is_none_or(|running| running.contains(&machine.id.to_lowercase()))
        })
    };
    let interfaces = interfaces.into_iter();
    interfaces
        .filter(|interface| has_tag(interface) && is_running(interface))
        .flat_map(|interface| interface.properties.ip_configurations)
        .filter_map(|configuration| configuration.properties.address)
        .collect()
}

impl AzureCaller<'_> {
    /// Fetches all pages of a list. `right` is the Azure permission that the request requires, and is used in error
    /// messages.
    async fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        right: &'static str,
    ) -> Result<Vec<T>, DiscoveryError> {
        let mut rows = Vec::new();
        let mut url = format!("{}{path}", self.base);
        for _ in 0..PAGES_MAX {
            let credential = format!("Bearer {}", self.token.reveal());
            let request = Request::get(url.as_str()).header(AUTHORIZATION, credential);
            let response = self.client.send(request, "").await?;
            let page: AzurePage<T> = response.json(right, |status| match status {
                StatusCode::FORBIDDEN => {
                    format!("Assign a role that allows {right} in the subscription")
                }
                StatusCode::NOT_FOUND => {
                    "Check subscription_id, resource_group and vm_scale_set".to_owned()
                }
                _ => "Check the credentials".to_owned(),
            })?;
            rows.extend(page.value);
            match page.next_link.filter(|next| !next.is_empty()) {
                None => return Ok(rows),
                Some(next) if origin(&next) == origin(self.base) => url = next,
                Some(_) => {
                    let cause = "the next page is on another host";
                    return Err(DiscoveryError::unusable(right, cause));
                }
            }
        }
        Err(DiscoveryError::too_many_pages(right))
    }

    /// Returns the lowercase ids of the running machines, or `None` if the credentials lack permission to read them.
    /// go-discover does not require this permission, so existing setups may not grant it.
    async fn running_machines(
        &self,
        path: &str,
        right: &'static str,
    ) -> Result<Option<BTreeSet<String>>, DiscoveryError> {
        let machines: Vec<AzureMachine> = match self.list(path, right).await {
            Ok(machines) => machines,
            Err(DiscoveryError::Refused {
                status: StatusCode::FORBIDDEN,
                ..
            }) => {
                tracing::warn!(
                    right,
                    "stopped machines are not excluded, because the credentials may not read their state"
                );
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let running = machines.into_iter().filter(|machine| {
            let statuses = machine.properties.pointer("/instanceView/statuses");
            let mut statuses = statuses.and_then(Value::as_array).into_iter().flatten();
            statuses.any(|status| status["code"] == "PowerState/running")
        });
        Ok(Some(
            running.map(|machine| machine.id.to_lowercase()).collect(),
        ))
    }
}

/// Returns whether `url` uses HTTPS, along with its host and port. The port is normalized because Azure's pagination
/// links include the default port explicitly.
fn origin(url: &str) -> Option<(bool, String, u16)> {
    let uri: Uri = url.parse().ok()?;
    let is_encrypted = uri.scheme_str() == Some("https");
    let default = if is_encrypted { 443 } else { 80 };
    let port = uri.port_u16().unwrap_or(default);
    Some((is_encrypted, uri.host()?.to_lowercase(), port))
}

/// Obtains an access token. Uses client credentials from the query parameters or the environment if available, and
/// falls back to the machine's managed identity.
async fn access_token(
    context: &DiscoveryContext,
    query: &CloudJoinQuery,
) -> Result<Secret<String>, DiscoveryError> {
    let setting = |name: &str, variables: [&str; 2]| {
        let variable = || context.variable(&variables).map(str::to_owned);
        query.get(name).map(str::to_owned).or_else(variable)
    };
    let tenant = setting("tenant_id", ["ARM_TENANT_ID", "AZURE_TENANT_ID"]);
    let client = setting("client_id", ["ARM_CLIENT_ID", "AZURE_CLIENT_ID"]);
    let secret = setting(
        "secret_access_key",
        ["ARM_CLIENT_SECRET", "AZURE_CLIENT_SECRET"],
    );
    match (tenant, client, secret) {
        (Some(tenant), Some(client), Some(secret)) => {
            client_credentials_token(context, &tenant, &client, &secret).await
        }
        (_, client, _) => {
            let found = managed_identity_token(context, client.as_deref()).await;
            found.map_err(|error| DiscoveryError::NoCredentials {
                provider: "azure",
                remedy: format!(
                    "give the machine a managed identity, or set tenant_id, client_id and \
                     secret_access_key, or ARM_TENANT_ID, ARM_CLIENT_ID and ARM_CLIENT_SECRET \
                     ({error})"
                ),
            })
        }
    }
}

async fn client_credentials_token(
    context: &DiscoveryContext,
    tenant: &str,
    client: &str,
    secret: &str,
) -> Result<Secret<String>, DiscoveryError> {
    let url = format!(
        "{}/{}/oauth2/v2.0/token",
        context.endpoints.azure_login,
        escape(tenant)
    );
    let form = form_encoded(&[
        ("grant_type", "client_credentials"),
        ("client_id", client),
        ("client_secret", secret),
        ("scope", &format!("{RESOURCE}.default")),
    ]);
    let request = Request::post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let response = CloudHttpClient::for_api(context)?
        .send(request, form)
        .await?;
    let token: AzureToken = response.json("the request for an access token of Azure", |_| {
        "Check tenant_id, client_id and secret_access_key: the secret may have expired".to_owned()
    })?;
    Ok(token.access_token.into())
}

/// Obtains an access token for the machine's managed identity. `client` selects the identity if the machine has
/// several.
async fn managed_identity_token(
    context: &DiscoveryContext,
    client: Option<&str>,
) -> Result<Secret<String>, DiscoveryError> {
    let mut fields = vec![("api-version", "2018-02-01"), ("resource", RESOURCE)];
    fields.extend(client.map(|client| ("client_id", client)));
    let url = format!(
        "{}/metadata/identity/oauth2/token?{}",
        context.endpoints.azure_metadata,
        form_encoded(&fields)
    );
    let request = Request::get(url).header("metadata", "true");
    let response = CloudHttpClient::for_metadata()?.send(request, "").await?;
    let token: AzureToken = response.json("the request for the machine's identity", |_| {
        "The machine may have no managed identity".to_owned()
    })?;
    Ok(token.access_token.into())
}
