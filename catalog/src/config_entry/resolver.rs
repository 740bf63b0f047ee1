//! Fields and validation of the `service-resolver` config entry, which configures a service's subsets, redirects,
//! failover and load balancing.
//!
//! Checks that involve other entries are in `chain`.
//!
//! See the Consul docs, "Service resolver".

use std::collections::BTreeMap;

use super::ConfigEntryError;
use super::form::form;
use super::quantity::GoDuration;
use super::service::{FailoverPolicy, PrioritizeByLocality};
use super::value_checks::{not_negative, one_of};
use crate::filter;
use crate::service_instance::InstanceHealth;

/// Maximum length of a subset's name, which becomes a DNS label.
const SUBSET_NAME_MAX: usize = 63;
const POLICIES: [&str; 6] = [
    "",
    "random",
    "round_robin",
    "least_request",
    "ring_hash",
    "maglev",
];

form! {
    /// The config entry `service-resolver`.
    ServiceResolver {
        default_subset: String = "DefaultSubset",
        subsets: BTreeMap<String, ServiceSubset> = "Subsets",
        redirect: Option<ServiceRedirect> = "Redirect",
        failover: BTreeMap<String, ServiceFailover> = "Failover",
        prioritize_by_locality: Option<PrioritizeByLocality> = "PrioritizeByLocality",
        connect_timeout: GoDuration = "ConnectTimeout",
        request_timeout: GoDuration = "RequestTimeout",
        load_balancer: Option<LoadBalancer> = "LoadBalancer",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// A named subset of the instances.
    ServiceSubset {
        filter: String = "Filter",
        only_passing: bool = "OnlyPassing",
    }
}

form! {
    /// Redirects to another service, which then provides the instances.
    ServiceRedirect {
        service: String = "Service",
        service_subset: String = "ServiceSubset",
        datacenter: String = "Datacenter",
        peer: String = "Peer",
    }
}

form! {
    /// Destinations that are used when no instance is healthy.
    ServiceFailover {
        service: String = "Service",
        service_subset: String = "ServiceSubset",
        datacenters: Vec<String> = "Datacenters",
        targets: Vec<ServiceRedirect> = "Targets",
        policy: Option<FailoverPolicy> = "Policy",
    }
}

form! {
    /// Load balancing policy.
    LoadBalancer {
        policy: String = "Policy",
        ring_hash: Option<RingHash> = "RingHashConfig",
        least_request: Option<LeastRequest> = "LeastRequestConfig",
        hash_policies: Vec<HashPolicy> = "HashPolicies",
        slow_start_window: GoDuration = "SlowStartWindow",
    }
}

form! {
    /// Settings of `ring_hash`.
    RingHash {
        minimum_ring_size: u32 = "MinimumRingSize",
        maximum_ring_size: u32 = "MaximumRingSize",
    }
}

form! {
    /// Settings of `least_request`.
    LeastRequest { choice_count: u32 = "ChoiceCount" }
}

form! {
    /// Selects the request attribute that is hashed to choose an instance or a `service-splitter` split.
    HashPolicy {
        field: String = "Field",
        field_value: String = "FieldValue",
        cookie: Option<HashCookie> = "CookieConfig",
        source_ip: bool = "SourceIP",
        terminal: bool = "Terminal",
    }
}

form! {
    /// A cookie that the proxy creates for hashing.
    HashCookie {
        session: bool = "Session",
        ttl: GoDuration = "TTL" nanos,
        path: String = "Path",
    }
}

impl ServiceResolver {
    pub(crate) fn validate(&self, name: &str) -> Result<(), ConfigEntryError> {
        for (subset, definition) in &self.subsets {
            check_subset(subset, definition)?;
        }
        let known = |subset: &str| self.subsets.contains_key(subset);
        if !self.default_subset.is_empty() && !known(&self.default_subset) {
            return Err(ConfigEntryError::invalid(format!(
                "DefaultSubset {:?} is not a valid subset",
                self.default_subset
            )));
        }
        if let Some(redirect) = &self.redirect {
            self.check_redirect(redirect)?;
        }
        for (subset, failover) in &self.failover {
            self.check_failover(name, subset, failover)?;
        }
        for (field, span) in [
            ("ConnectTimeout", self.connect_timeout),
            ("RequestTimeout", self.request_timeout),
        ] {
            not_negative(field, span)?;
        }
        if let Some(setting) = &self.prioritize_by_locality {
            setting.validate()?;
        }
        self.load_balancer
            .as_ref()
            .map_or(Ok(()), LoadBalancer::validate)
    }

    fn check_redirect(&self, redirect: &ServiceRedirect) -> Result<(), ConfigEntryError> {
        if *redirect == ServiceRedirect::default() {
            return Err(ConfigEntryError::invalid("Redirect is empty"));
        }
        if !self.failover.is_empty() {
            return Err(ConfigEntryError::invalid(
                "Redirect and Failover cannot both be set",
            ));
        }
        if !self.subsets.is_empty() {
            return Err(ConfigEntryError::invalid(
                "Redirect and Subsets cannot both be set: subsets belong to the service that is redirected to",
            ));
        }
        if redirect.service.is_empty() && !redirect.service_subset.is_empty() {
            return Err(ConfigEntryError::invalid(
                "Redirect.ServiceSubset defined without Redirect.Service",
            ));
        }
        check_peer_target("Redirect", redirect)
    }

    fn check_failover(
        &self,
        name: &str,
        subset: &str,
        failover: &ServiceFailover,
    ) -> Result<(), ConfigEntryError> {
        let place = format!("Bad Failover[{subset:?}]");
        if subset != "*" && !self.subsets.contains_key(subset) {
            return Err(ConfigEntryError::invalid(format!(
                "{place}: not a valid subset"
            )));
        }
        let one_place = !failover.service.is_empty()
            || !failover.service_subset.is_empty()
            || !failover.datacenters.is_empty();
        if !one_place && failover.targets.is_empty() {
            return Err(ConfigEntryError::invalid(format!(
                "{place} one of Service, ServiceSubset, Namespace, Targets, or Datacenters is required"
            )));
        }
        if one_place && !failover.targets.is_empty() {
            return Err(ConfigEntryError::invalid(format!(
                "{place}: Targets cannot be set with Service, ServiceSubset or Datacenters"
            )));
        }
        let own = |service: &str| service.is_empty() || service.eq_ignore_ascii_case(name);
        let known = |service: &str, wanted: &str| {
            wanted.is_empty() || !own(service) || self.subsets.contains_key(wanted)
        };
        if !known(&failover.service, &failover.service_subset) {
            return Err(ConfigEntryError::invalid(format!(
                "{place}.ServiceSubset {:?} is not a valid subset of {:?}",
                failover.service_subset, failover.service
            )));
        }
        if failover.datacenters.iter().any(String::is_empty) {
            return Err(ConfigEntryError::invalid(format!(
                "{place}.Datacenters: found empty datacenter"
            )));
        }
        for (at, target) in failover.targets.iter().enumerate() {
            let place = format!("{place}.Targets[{at}]");
            if *target == ServiceRedirect::default() {
                return Err(ConfigEntryError::invalid(format!(
                    "{place}: one of Service, ServiceSubset, Datacenter, or Peer is required"
                )));
            }
            check_peer_target(&place, target)?;
            if target.peer.is_empty() && !known(&target.service, &target.service_subset) {
                return Err(ConfigEntryError::invalid(format!(
                    "{place}.ServiceSubset {:?} is not a valid subset of {:?}",
                    target.service_subset, target.service
                )));
            }
        }
        match &failover.policy {
            Some(policy) => one_of(
                &format!("{place}.Policy.Mode"),
                &policy.mode,
                &["", "sequential"],
            ),
            None => Ok(()),
        }
    }
}

fn check_subset(name: &str, subset: &ServiceSubset) -> Result<(), ConfigEntryError> {
    if name.is_empty() {
        return Err(ConfigEntryError::invalid("Subset defined with empty name"));
    }
    let edge = |byte: Option<u8>| {
        byte.is_some_and(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    let bytes = name.bytes();
    let inside = bytes.clone().all(|byte| edge(Some(byte)) || byte == b'-');
    if name.len() > SUBSET_NAME_MAX || !inside || !edge(bytes.clone().next()) || !edge(bytes.last())
    {
        return Err(ConfigEntryError::invalid(format!(
            "Subset {name:?} is invalid: must be {SUBSET_NAME_MAX} characters or fewer, begin or end with lower case alphanumeric characters, and contain lower case alphanumeric characters or '-' in between"
        )));
    }
    if subset.filter.is_empty() {
        return Ok(());
    }
    let refuse = |error: filter::RecordFilterError| {
        ConfigEntryError::invalid(format!(
            "Filter for subset {name:?} is not a valid expression: {error}"
        ))
    };
    let parsed = filter::parse(&subset.filter).map_err(refuse)?;
    parsed.check::<InstanceHealth<'_>>().map_err(refuse)
}

/// Checks that a target in a peered cluster does not also specify a subset or datacenter.
fn check_peer_target(place: &str, target: &ServiceRedirect) -> Result<(), ConfigEntryError> {
    if target.peer.is_empty() {
        return Ok(());
    }
    for (name, value) in [
        ("ServiceSubset", &target.service_subset),
        ("Datacenter", &target.datacenter),
    ] {
        if !value.is_empty() {
            return Err(ConfigEntryError::invalid(format!(
                "{place}.Peer cannot be set with {place}.{name}"
            )));
        }
    }
    Ok(())
}

impl LoadBalancer {
    fn validate(&self) -> Result<(), ConfigEntryError> {
        one_of("LoadBalancer.Policy", &self.policy, &POLICIES)?;
        let hashes = matches!(self.policy.as_str(), "ring_hash" | "maglev");
        let policy_mismatch = |what: &str, wanted: &str| {
            Err(ConfigEntryError::invalid(format!(
                "Bad LoadBalancer configuration. {what} only makes sense for policy {wanted}, not {:?}",
                self.policy
            )))
        };
        if self.ring_hash.is_some() && self.policy != "ring_hash" {
            return policy_mismatch("RingHashConfig", "\"ring_hash\"");
        }
        if self.least_request.is_some() && self.policy != "least_request" {
            return policy_mismatch("LeastRequestConfig", "\"least_request\"");
        }
        if !self.hash_policies.is_empty() && !hashes {
            return policy_mismatch("HashPolicies", "\"ring_hash\" or \"maglev\"");
        }
        not_negative("LoadBalancer.SlowStartWindow", self.slow_start_window)?;
        if self.slow_start_window.nanos > 0 && hashes {
            return Err(ConfigEntryError::invalid(format!(
                "Bad LoadBalancer configuration. SlowStartWindow has no effect with policy {:?}, which selects instances by hash",
                self.policy
            )));
        }
        self.hash_policies
            .iter()
            .enumerate()
            .try_for_each(|(at, policy)| {
                policy.validate(&format!("Bad LoadBalancer HashPolicy[{at}]"))
            })
    }
}

impl HashPolicy {
    pub(super) fn validate(&self, place: &str) -> Result<(), ConfigEntryError> {
        one_of(
            &format!("{place}: Field"),
            &self.field,
            &["", "header", "cookie", "query_parameter"],
        )?;
        let refuse = |why: &str| Err(ConfigEntryError::invalid(format!("{place}: {why}")));
        if self.source_ip && (!self.field.is_empty() || !self.field_value.is_empty()) {
            return refuse("Field and FieldValue cannot be set with SourceIP");
        }
        if !self.source_ip && self.field.is_empty() {
            return refuse("one of Field or SourceIP is required");
        }
        if !self.field.is_empty() && self.field_value.is_empty() {
            return refuse("FieldValue is required: it names the header, cookie or parameter");
        }
        let Some(cookie) = &self.cookie else {
            return Ok(());
        };
        if self.field != "cookie" {
            return refuse("CookieConfig needs Field to be \"cookie\"");
        }
        if cookie.session && cookie.ttl.nanos != 0 {
            return refuse("a session cookie cannot have a TTL");
        }
        not_negative(&format!("{place}: CookieConfig.TTL"), cookie.ttl)
    }
}
