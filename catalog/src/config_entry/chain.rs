//! Validation across config entries: a discovery chain must use one protocol, reference only existing subsets, and
//! contain no cycles.
//!
//! Finds the services that a change affects and validates each of their discovery chains. Validation is read-only, and
//! does not check that instances or datacenters exist.
//!
//! See the Consul docs, "Discovery chain".

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdSet;
use weft_proto::v1;

use super::namespaces::is_wildcard;
use super::resolver::ServiceResolver;
use super::service::L7;
use super::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::digest::HashedTable;
use crate::keys::{self, FoldedName, NamePair, NamePairRef, NameTriple, NameTripleRef};
use crate::refusal::internal;

/// Maximum length of a sequence of redirects or nested splitters. Every replica validates the affected chains on every
/// write, so their length is limited.
const CHAIN_LENGTH_MAX: usize = 32;
/// Maximum total number of routes, splits and redirects visited to validate one change. Validation blocks the apply
/// loop, and takes a few tenths of a second at this limit.
const CHAIN_STEPS_MAX: u32 = 500_000;
/// Maximum number of services listed in the error message for a cycle.
const CYCLE_SHOWN_MAX: usize = 16;

/// The config entries as they would be after a change.
pub(crate) struct ProposedConfig<'a> {
    /// The stored entries, keyed by kind and lowercase name.
    pub(crate) entries: &'a HashedTable<NamePair, Arc<ParsedConfigEntry>>,
    /// Reverse index with one (referenced service, entry kind, lowercase entry name) tuple for each reference in a
    /// stored entry.
    pub(crate) references: &'a OrdSet<NameTriple>,
    pub(crate) kind: Kind,
    /// Lowercase name of the changed entry.
    pub(crate) name: &'a FoldedName,
    /// The changed entry; `None` if it is deleted.
    pub(crate) entry: Option<&'a Arc<ParsedConfigEntry>>,
    /// Number of validation steps performed, limited to [`CHAIN_STEPS_MAX`].
    pub(crate) steps: Cell<u32>,
}

/// Returns the lowercase names of the services that `entry` references. A change to any of these services can
/// invalidate the entry.
pub(crate) fn references(entry: &ParsedConfigEntry) -> BTreeSet<FoldedName> {
    let own = keys::name(&entry.name);
    let mut out: BTreeSet<FoldedName> = BTreeSet::new();
    let mut add = |service: &str| {
        if !service.is_empty() && !is_wildcard(service) {
            out.insert(keys::name(service));
        }
    };
    match &entry.body {
        ConfigEntryBody::Router(router) => {
            let destinations = router
                .routes
                .iter()
                .filter_map(|route| route.destination.as_ref());
            destinations.for_each(|destination| add(&destination.service));
        }
        ConfigEntryBody::Splitter(splitter) => {
            splitter.splits.iter().for_each(|split| add(&split.service))
        }
        ConfigEntryBody::Resolver(resolver) => {
            resolver
                .redirect
                .iter()
                .for_each(|redirect| add(&redirect.service));
            for failover in resolver.failover.values() {
                add(&failover.service);
                failover
                    .targets
                    .iter()
                    .for_each(|target| add(&target.service));
            }
        }
        ConfigEntryBody::IngressGateway(gateway) => {
            let services = gateway
                .listeners
                .iter()
                .flat_map(|listener| &listener.services);
            services.for_each(|service| add(&service.name));
            return out;
        }
        _ => {}
    }
    out.remove(&own);
    out
}

impl<'a> ProposedConfig<'a> {
    fn get(&self, kind: Kind, name: &str) -> Option<&'a Arc<ParsedConfigEntry>> {
        let name = keys::fold(name);
        if kind == self.kind && **self.name == *name {
            return self.entry;
        }
        self.entries.get(&NamePairRef(kind.as_str(), &name))
    }

    /// Returns all entries of a kind, with the proposed change applied.
    fn all(&self, kind: Kind) -> impl Iterator<Item = &'a Arc<ParsedConfigEntry>> + '_ {
        let stored = self.entries.range(NamePairRef(kind.as_str(), "")..);
        let stored = stored
            .take_while(move |(key, _)| *key.0 == *kind.as_str())
            .filter(move |(key, _)| kind != self.kind || key.1 != *self.name)
            .map(|(_, entry)| entry);
        stored.chain(self.entry.filter(|_| kind == self.kind))
    }

    /// Returns the protocol of a service from its `service-defaults`, falling back to `proxy-defaults` and then to
    /// `tcp`.
    fn protocol(&self, service: &str) -> String {
        if let Some(ConfigEntryBody::ServiceDefaults(defaults)) =
            self.body(Kind::ServiceDefaults, service)
            && !defaults.protocol.is_empty()
        {
            return defaults.protocol.to_ascii_lowercase();
        }
        match self.body(Kind::ProxyDefaults, "global") {
            Some(ConfigEntryBody::ProxyDefaults(defaults)) if !defaults.protocol().is_empty() => {
                defaults.protocol()
            }
            _ => "tcp".to_owned(),
        }
    }

    fn body(&self, kind: Kind, name: &str) -> Option<&'a ConfigEntryBody> {
        self.get(kind, name).map(|entry| &entry.body)
    }

    fn resolver(&self, service: &str) -> Option<&'a ServiceResolver> {
        match self.body(Kind::ServiceResolver, service)? {
            ConfigEntryBody::Resolver(resolver) => Some(resolver),
            _ => None,
        }
    }

    /// Rejects the change if it makes an affected entry invalid.
    pub(crate) fn check(&self) -> Result<(), v1::Refusal> {
        match self.kind {
            Kind::ServiceDefaults
            | Kind::ServiceRouter
            | Kind::ServiceSplitter
            | Kind::ServiceResolver => {
                self.check_permissive()?;
                self.check_services(&self.affected())
            }
            Kind::ProxyDefaults => {
                self.check_permissive()?;
                self.check_everything()
            }
            Kind::IngressGateway => self.entry.map_or(Ok(()), |entry| self.check_ingress(entry)),
            Kind::ServiceIntentions => self.entry.map_or(Ok(()), |entry| {
                self.check_intentions(entry)?;
                self.check_issuers(entry)
            }),
            Kind::JwtProvider if self.entry.is_none() => self
                .all(Kind::ServiceIntentions)
                .try_for_each(|entry| self.check_issuers(entry)),
            _ => Ok(()),
        }
    }

    /// Counts one validation step, and rejects the change once `CHAIN_STEPS_MAX` is exceeded.
    fn step(&self) -> ChainCheckResult {
        self.steps.set(self.steps.get() + 1);
        if self.steps.get() <= CHAIN_STEPS_MAX {
            return Ok(());
        }
        Err(internal(
            "config.chain.too_wide",
            format!(
                "{} {:?} affects chains of more than {CHAIN_STEPS_MAX} routes, splits and redirects together: route fewer services through it",
                self.kind.as_str(),
                &**self.name
            ),
        ))
    }

    /// Returns the changed service and all services that route to it through their discovery chains.
    fn affected(&self) -> BTreeSet<FoldedName> {
        let mut found = BTreeSet::from([self.name.clone()]);
        let mut open = vec![self.name.clone()];
        while let Some(service) = open.pop() {
            for (kind, owner) in self.referrers(&service) {
                let leads = *kind != *Kind::IngressGateway.as_str();
                if leads && found.insert(owner.clone()) {
                    open.push(owner);
                }
            }
        }
        found
    }

    /// Returns the kind and lowercase name of each entry that references `service`.
    fn referrers(&self, service: &FoldedName) -> Vec<(FoldedName, FoldedName)> {
        let keys = self.references.range(NameTripleRef(service, "", "")..);
        keys.take_while(|key| key.0 == *service)
            .map(|key| (key.1.clone(), key.2.clone()))
            .collect()
    }

    fn check_services(&self, services: &BTreeSet<FoldedName>) -> Result<(), v1::Refusal> {
        let mut gateways = BTreeSet::new();
        for service in services {
            self.step()?;
            ChainValidator::new(self, service).run()?;
            if let Some(intentions) = self.get(Kind::ServiceIntentions, service) {
                self.check_intentions(intentions)?;
            }
            let ingress = self.referrers(service).into_iter();
            gateways.extend(ingress.filter(|(kind, _)| **kind == *Kind::IngressGateway.as_str()));
        }
        for (_, gateway) in gateways {
            if let Some(entry) = self.get(Kind::IngressGateway, &gateway) {
                self.check_ingress(entry)?;
            }
        }
        Ok(())
    }

    fn check_everything(&self) -> Result<(), v1::Refusal> {
        let chains = [
            Kind::ServiceRouter,
            Kind::ServiceSplitter,
            Kind::ServiceResolver,
        ];
        let services: BTreeSet<FoldedName> = chains
            .into_iter()
            .flat_map(|kind| self.all(kind))
            .map(|entry| keys::name(&entry.name))
            .collect();
        self.check_services(&services)?;
        self.all(Kind::IngressGateway)
            .try_for_each(|entry| self.check_ingress(entry))?;
        self.all(Kind::ServiceIntentions)
            .try_for_each(|entry| self.check_intentions(entry))
    }

    fn check_ingress(&self, entry: &ParsedConfigEntry) -> Result<(), v1::Refusal> {
        let ConfigEntryBody::IngressGateway(gateway) = &entry.body else {
            return Ok(());
        };
        for listener in &gateway.listeners {
            for service in listener
                .services
                .iter()
                .filter(|service| !is_wildcard(&service.name))
            {
                self.step()?;
                let protocol = self.protocol(&service.name);
                if protocol != listener.protocol {
                    return Err(internal(
                        "config.ingress.protocol",
                        format!(
                            "service {:?} has protocol {protocol:?}, which does not match defined listener protocol {:?}",
                            service.name, listener.protocol
                        ),
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_intentions(&self, entry: &ParsedConfigEntry) -> Result<(), v1::Refusal> {
        let ConfigEntryBody::Intentions(intentions) = &entry.body else {
            return Ok(());
        };
        let protocol = self.protocol(&entry.name);
        if !intentions.needs_http() || L7.contains(&protocol.as_str()) {
            return Ok(());
        }
        Err(internal(
            "config.intentions.protocol",
            format!(
                "service-intentions {:?} has Permissions, which need protocol http, http2 or grpc; the service has {protocol:?}: set Protocol in its service-defaults, or use Action",
                entry.name
            ),
        ))
    }

    fn check_issuers(&self, entry: &ParsedConfigEntry) -> Result<(), v1::Refusal> {
        let ConfigEntryBody::Intentions(intentions) = &entry.body else {
            return Ok(());
        };
        let missing = intentions
            .providers()
            .find(|name| self.get(Kind::JwtProvider, name).is_none());
        match missing {
            None => Ok(()),
            Some(name) => Err(internal(
                "config.jwt_provider.missing",
                format!(
                    "service-intentions {:?} names the JWT provider {name:?}, which has no jwt-provider entry",
                    entry.name
                ),
            )),
        }
    }

    /// Rejects permissive mutual TLS unless the `mesh` entry allows it.
    fn check_permissive(&self) -> Result<(), v1::Refusal> {
        let mode = match self.entry.map(|entry| &entry.body) {
            Some(ConfigEntryBody::ServiceDefaults(defaults)) => &defaults.mutual_tls_mode,
            Some(ConfigEntryBody::ProxyDefaults(defaults)) => &defaults.mutual_tls_mode,
            _ => return Ok(()),
        };
        let allowed = match self.body(Kind::Mesh, "mesh") {
            Some(ConfigEntryBody::Mesh(mesh)) => mesh.allow_permissive_mutual_tls,
            _ => false,
        };
        if mode != "permissive" || allowed {
            return Ok(());
        }
        Err(internal(
            "config.mutual_tls.permissive",
            "cannot set MutualTLSMode=permissive because AllowEnablingPermissiveMutualTLS=false in the mesh config entry",
        ))
    }
}

/// Validates the discovery chain of one service.
struct ChainValidator<'a> {
    view: &'a ProposedConfig<'a>,
    start: &'a FoldedName,
    protocol: String,
    /// Stack of splitters on the path to the current service, used to detect cycles.
    splitters: Vec<FoldedName>,
    split: BTreeSet<FoldedName>,
    /// (service, subset) pairs for which failover targets have already been checked.
    failed_over: BTreeSet<(FoldedName, String)>,
    /// (service, subset, `with_failover`) combinations that have already been resolved.
    followed: BTreeSet<(FoldedName, String, bool)>,
}

type ChainCheckResult = Result<(), v1::Refusal>;

impl<'a> ChainValidator<'a> {
    fn new(view: &'a ProposedConfig<'a>, start: &'a FoldedName) -> Self {
        Self {
            view,
            start,
            protocol: view.protocol(start),
            splitters: Vec::new(),
            split: BTreeSet::new(),
            failed_over: BTreeSet::new(),
            followed: BTreeSet::new(),
        }
    }

    fn run(mut self) -> ChainCheckResult {
        let router = match self.view.body(Kind::ServiceRouter, self.start) {
            Some(ConfigEntryBody::Router(router)) => Some(router),
            _ => None,
        };
        let advanced =
            router.is_some() || self.view.get(Kind::ServiceSplitter, self.start).is_some();
        if advanced && !L7.contains(&self.protocol.as_str()) {
            return Err(internal(
                "config.chain.protocol",
                format!(
                    "discovery chain {:?} uses a protocol {:?} that does not permit advanced routing or splitting behavior",
                    &**self.start, self.protocol
                ),
            ));
        }
        for route in router.into_iter().flat_map(|router| &router.routes) {
            let (service, subset) = match &route.destination {
                Some(destination) => (
                    destination.service.as_str(),
                    destination.service_subset.as_str(),
                ),
                None => ("", ""),
            };
            self.view.step()?;
            self.follow_destination(&service_or_own(service, self.start), subset)?;
        }
        self.follow_destination(&self.start.clone(), "")
    }

    /// Follows the destination of a route or split.
    fn follow_destination(&mut self, service: &FoldedName, subset: &str) -> ChainCheckResult {
        let splitter = match self.view.body(Kind::ServiceSplitter, service) {
            Some(ConfigEntryBody::Splitter(splitter)) if subset.is_empty() => splitter,
            _ => return self.resolve(service, subset, true),
        };
        self.check_same_protocol(service)?;
        if self.splitters.contains(service) {
            self.splitters.push(service.clone());
            return Err(cycle_refusal(
                "config.chain.circular",
                "detected circular reference among splitters",
                &self.splitters,
            ));
        }
        if !self.split.insert(service.clone()) {
            return Ok(());
        }
        if self.splitters.len() >= CHAIN_LENGTH_MAX {
            return Err(too_long(self.start, "splitters"));
        }
        self.splitters.push(service.clone());
        for split in &splitter.splits {
            self.view.step()?;
            let target = service_or_own(&split.service, service);
            if target == *service {
                self.resolve(&target, &split.service_subset, true)?;
            } else {
                self.follow_destination(&target, &split.service_subset)?;
            }
        }
        self.splitters.pop();
        Ok(())
    }

    /// Follows redirects to the final service, and checks its subset and failover targets.
    fn resolve(
        &mut self,
        service: &FoldedName,
        subset: &str,
        with_failover: bool,
    ) -> ChainCheckResult {
        let visit = (service.clone(), subset.to_owned(), with_failover);
        if !self.followed.insert(visit) {
            return Ok(());
        }
        let mut seen: Vec<(FoldedName, String, String)> = Vec::new();
        let mut at = (service.clone(), subset.to_owned(), String::new());
        let resolver = loop {
            self.view.step()?;
            self.check_same_protocol(&at.0)?;
            let resolver = self.view.resolver(&at.0);
            let Some(redirect) = resolver.and_then(|resolver| resolver.redirect.as_ref()) else {
                break resolver;
            };
            // Services of other clusters cannot be validated here.
            if !redirect.peer.is_empty() {
                return Ok(());
            }
            let datacenter = if redirect.datacenter.is_empty() {
                &at.2
            } else {
                &redirect.datacenter
            };
            let next = (
                service_or_own(&redirect.service, &at.0),
                redirect.service_subset.clone(),
                datacenter.clone(),
            );
            if next == at {
                break resolver;
            }
            seen.push(std::mem::replace(&mut at, next));
            if seen.contains(&at) {
                let names: Vec<FoldedName> = seen
                    .into_iter()
                    .chain([at])
                    .map(|(service, _, _)| service)
                    .collect();
                return Err(cycle_refusal(
                    "config.chain.circular",
                    "detected circular resolver redirect",
                    &names,
                ));
            }
            if seen.len() > CHAIN_LENGTH_MAX {
                return Err(too_long(self.start, "redirects"));
            }
        };
        let (service, mut subset, _) = at;
        if let Some(resolver) = resolver.filter(|_| subset.is_empty()) {
            subset.clone_from(&resolver.default_subset);
        }
        let known = resolver.is_some_and(|resolver| resolver.subsets.contains_key(&subset));
        if !subset.is_empty() && !known {
            return Err(internal(
                "config.chain.subset",
                format!(
                    "service {:?} does not have a subset named {subset:?}",
                    &*service
                ),
            ));
        }
        match resolver {
            Some(resolver) if with_failover => self.fail_over(&service, &subset, resolver),
            _ => Ok(()),
        }
    }

    fn fail_over(
        &mut self,
        service: &FoldedName,
        subset: &str,
        resolver: &ServiceResolver,
    ) -> ChainCheckResult {
        if !self
            .failed_over
            .insert((service.clone(), subset.to_owned()))
        {
            return Ok(());
        }
        let failover = resolver
            .failover
            .get(subset)
            .or_else(|| resolver.failover.get("*"));
        let Some(failover) = failover else {
            return Ok(());
        };
        if failover.targets.is_empty() {
            let wanted = if failover.service.is_empty() && failover.service_subset.is_empty() {
                subset
            } else {
                &failover.service_subset
            };
            return self.resolve(&service_or_own(&failover.service, service), wanted, false);
        }
        for target in failover
            .targets
            .iter()
            .filter(|target| target.peer.is_empty())
        {
            self.resolve(
                &service_or_own(&target.service, service),
                &target.service_subset,
                false,
            )?;
        }
        Ok(())
    }

    /// Checks that a service has the same protocol as the start of the chain.
    fn check_same_protocol(&self, service: &FoldedName) -> ChainCheckResult {
        let protocol = self.view.protocol(service);
        if protocol == self.protocol {
            return Ok(());
        }
        Err(internal(
            "config.chain.inconsistent",
            format!(
                "discovery chain {:?} uses inconsistent protocols; service {:?} has {protocol:?} which is not {:?}",
                &**self.start, &**service, self.protocol
            ),
        ))
    }
}

fn service_or_own(service: &str, own: &FoldedName) -> FoldedName {
    if service.is_empty() {
        own.clone()
    } else {
        keys::name(service)
    }
}

fn cycle_refusal(reason: &'static str, what: &str, names: &[FoldedName]) -> v1::Refusal {
    let from = names.len().saturating_sub(CYCLE_SHOWN_MAX);
    internal(reason, format!("{what}: [{}]", names[from..].join(" -> ")))
}

fn too_long(start: &str, what: &str) -> v1::Refusal {
    internal(
        "config.chain.too_long",
        format!(
            "discovery chain {start:?} has more than {CHAIN_LENGTH_MAX} {what} in a row: route to the final service directly"
        ),
    )
}
