//! The desired state of a service instance in the catalog.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use weft_proto::service_name::ServiceName;

use super::ObjectReference;
use crate::objects::TextMap;

#[derive(Clone, Debug)]
pub(crate) struct PlannedInstance {
    pub(crate) origin: ObjectReference,
    pub(crate) node_address: String,
    pub(crate) service: PlannedService,
    /// The reason why the instance's health is critical, or `None` if it is passing.
    pub(crate) critical_reason: Option<&'static str>,
}

/// The `Service` field of a request to `/v1/catalog/register`.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PlannedService {
    /// The service kind, such as `connect-proxy`. Empty for an ordinary service.
    pub(crate) kind: &'static str,
    #[serde(rename = "ID")]
    pub(crate) id: String,
    #[serde(rename = "Service")]
    pub(crate) name: String,
    /// The weft namespace. An empty string means `default`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) namespace: String,
    pub(crate) address: String,
    pub(crate) tagged_addresses: BTreeMap<String, PlannedAddress>,
    /// The service's port, or zero if `ports` is set.
    pub(crate) port: u16,
    pub(crate) ports: Vec<PlannedServicePort>,
    pub(crate) tags: Vec<String>,
    pub(crate) meta: TextMap,
    pub(crate) weights: Option<PlannedWeights>,
    pub(crate) proxy: Option<PlannedSidecar>,
}

impl PlannedService {
    /// Sets the instance ID, and takes the service name and namespace from `key`. Returns the namespace-qualified
    /// instance ID.
    pub(super) fn set_name(&mut self, key: &str, id: &str) -> String {
        let name = ServiceName::parse(key);
        self.id = id.to_owned();
        self.name = name.name().to_owned();
        if !name.is_in_default() {
            self.namespace = name.namespace().to_owned();
        }
        name.sibling(id).key().into_owned()
    }
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PlannedServicePort {
    pub(crate) name: String,
    pub(crate) port: u16,
    pub(crate) default: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct PlannedWeights {
    #[serde(alias = "passing")]
    pub(crate) passing: u32,
    #[serde(alias = "warning")]
    pub(crate) warning: u32,
}

/// The `Proxy` field of a `connect-proxy` registration.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PlannedSidecar {
    pub(crate) destination_service_name: String,
    #[serde(rename = "DestinationServiceID")]
    pub(crate) destination_service_id: String,
    pub(crate) local_service_port: u16,
    pub(crate) mode: &'static str,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PlannedAddress {
    pub(crate) address: String,
    pub(crate) port: u16,
}
