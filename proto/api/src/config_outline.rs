//! The parts of the config entries in `/v1/config/` that refer to services or report a status.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

/// The identity, references and status of a config entry of any kind. Fields that belong to other kinds are empty.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConfigEntryOutline {
    pub kind: String,
    pub name: String,
    pub meta: BTreeMap<String, String>,
    pub status: EntryStatusOutline,
    /// Sources of a `service-intentions` entry.
    pub sources: Vec<IntentionSourceOutline>,
    /// Routes of a `service-router`.
    pub routes: Vec<ServiceRouteOutline>,
    /// Splits of a `service-splitter`.
    pub splits: Vec<ServiceSplitOutline>,
    /// Redirect of a `service-resolver`.
    pub redirect: Option<ResolverTargetOutline>,
    /// Failover settings of a `service-resolver`, keyed by subset.
    pub failover: BTreeMap<String, FailoverOutline>,
    /// Rules of an `http-route`.
    pub rules: Vec<ServiceListOutline>,
    /// Listeners of a gateway.
    pub listeners: Vec<ServiceListOutline>,
    /// Services of a `tcp-route`, `terminating-gateway` or `exported-services` entry.
    #[serde(deserialize_with = "service_list")]
    pub services: Vec<NameReferenceOutline>,
    /// Gateways that a route is attached to.
    pub parents: Vec<NameReferenceOutline>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EntryStatusOutline {
    pub conditions: Vec<StatusConditionOutline>,
}

/// A status condition of a gateway, route or ACME certificate.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct StatusConditionOutline {
    /// The condition, such as `Accepted` or `Issued`.
    #[serde(rename = "Type")]
    pub condition_type: String,
    /// `True` or `False`.
    pub status: String,
    pub reason: String,
    pub message: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IntentionSourceOutline {
    pub name: String,
    /// Empty for a service of the local cluster.
    pub peer: String,
    pub description: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceRouteOutline {
    pub destination: RouteDestinationOutline,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RouteDestinationOutline {
    /// Empty for the service that the entry belongs to.
    pub service: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceSplitOutline {
    /// Percentage of the requests.
    pub weight: Option<f64>,
    /// Empty for the service that the entry belongs to.
    pub service: String,
}

/// The target of a redirect or failover. Empty fields default to the entry's own service and location.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ResolverTargetOutline {
    pub service: String,
    pub datacenter: String,
    pub peer: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FailoverOutline {
    pub service: String,
    pub datacenters: Vec<String>,
    pub targets: Vec<ResolverTargetOutline>,
}

/// A route rule or gateway listener, with the services that it routes to.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceListOutline {
    pub services: Vec<NameReferenceOutline>,
}

/// A reference to a service or gateway.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NameReferenceOutline {
    pub name: String,
}

/// Deserializes the `Services` field. In Consul's `bound-api-gateway` entries the field is a map, which is ignored.
fn service_list<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<NameReferenceOutline>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum ServicesField {
        List(Vec<NameReferenceOutline>),
        Map(BTreeMap<String, IgnoredAny>),
    }
    Ok(match ServicesField::deserialize(deserializer)? {
        ServicesField::List(services) => services,
        ServicesField::Map(_routes_by_service) => Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn services_map_of_bound_api_gateway_is_ignored() {
        let response = json!([
            {"Kind": "bound-api-gateway", "Services": {"db": [{"Name": "route"}]}},
            {"Kind": "tcp-route", "Services": [{"Name": "db"}]},
        ]);
        let entries: Vec<ConfigEntryOutline> = crate::decode(&response).unwrap();
        assert!(entries[0].services.is_empty());
        assert_eq!(entries[1].services[0].name, "db");
    }
}
