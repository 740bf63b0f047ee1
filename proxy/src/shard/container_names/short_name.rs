//! Decides whether the container engine or the mesh resolves a short name such as `db`, and which of the engine's
//! addresses the caller may see. Performs no I/O.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use weft_catalog::intention::CallingService;
use weft_proto::service_name::ServiceName;
use weft_proto::service_scope::{NO_SCOPE, ServiceScope};

use super::project::is_of_another;
use crate::config::{MeshService, RunningConfig};
use crate::plan::ContainerPlan;

/// A name that a container has looked up.
#[derive(Clone, Copy)]
pub(super) struct ShortName<'a> {
    /// ID of the proxy of the container.
    pub(super) caller: &'a str,
    pub(super) plan: &'a ContainerPlan,
    pub(super) name: &'a str,
}

impl ShortName<'_> {
    /// Returns `true` if the engine's answer `resolved` is final, so that the mesh is not consulted.
    pub(super) fn is_resolved_by_engine(self, config: &RunningConfig, resolved: &[IpAddr]) -> bool {
        self.is_running_in_project(config)
            || resolved
                .iter()
                .any(|address| self.other_project_at(config, *address).is_none())
    }

    /// Returns `true` if `address` must be removed from the engine's answer. If two projects share a network and both
    /// have a `db`, the engine returns the addresses of both.
    pub(super) fn is_hidden(self, config: &RunningConfig, address: IpAddr) -> bool {
        self.other_project_at(config, address).is_some() && self.is_of_project(config)
    }

    /// Returns `true` if the engine has resolved the name to another project's container that allows the caller. Such a
    /// container takes precedence over a shared service, because the caller reaches the container without weft.
    pub(super) fn has_allowing_container(
        self,
        config: &RunningConfig,
        resolved: &[IpAddr],
    ) -> bool {
        let Some(caller) = config
            .service(self.caller)
            .filter(|_| !self.is_of_project(config))
        else {
            return false;
        };
        let containers = resolved
            .iter()
            .filter_map(|address| self.other_project_at(config, *address));
        containers
            .filter_map(|other| other.inbound.as_ref())
            .any(|inbound| {
                let decision = inbound
                    .intentions
                    .decide(CallingService::local(&caller.name));
                decision.allowed || inbound.intentions.is_audited(&decision)
            })
    }

    /// Returns whether the containers of the service `key` on this host restrict the name to this host, or `None` if
    /// this host has no such container.
    pub(super) fn stays_on_host(self, config: &RunningConfig, key: &str) -> Option<bool> {
        let of_project = self
            .plan
            .project
            .as_ref()
            .and_then(|own| own.host_services.get(self.name));
        let scope = of_project
            .copied()
            .or_else(|| Some(instances(config, key).next()?.scope))?;
        Some(scope == Some(ServiceScope::Host))
    }

    /// Returns `true` if the name must not resolve to instances on other hosts. `scopes` contains the scopes of these
    /// instances, or is `None` if the agent did not respond.
    pub(super) fn excludes_other_hosts(self, scopes: Option<&[String]>) -> bool {
        let default_scope = self.plan.project.as_ref().and_then(|own| own.default_scope);
        let is_default = default_scope == Some(ServiceScope::Host);
        scopes.map_or(is_default, |scopes| {
            scopes.iter().any(|scope| {
                scope == ServiceScope::Host.as_str() || (scope == NO_SCOPE && is_default)
            })
        })
    }

    /// Returns the addresses of the containers of the service `key` in the caller's networks.
    pub(super) fn neighbours(self, config: &RunningConfig, key: &str) -> Vec<Ipv4Addr> {
        let addresses = instances(config, key).flat_map(|plan| &plan.addresses);
        addresses
            .filter_map(|address| match address {
                IpAddr::V4(found) if self.plan.is_neighbour(*address) => Some(*found),
                _ => None,
            })
            .collect()
    }

    /// Returns `true` if a running container of the caller's project has this Compose service name. The engine then
    /// decides which networks can resolve the name.
    fn is_running_in_project(self, config: &RunningConfig) -> bool {
        let own = self.plan.project.as_ref().map(|project| &project.name);
        config.containers().any(|other| {
            !other.is_one_off
                && other.compose_service == self.name
                && other.project.as_ref().map(|project| &project.name) == own
        })
    }

    /// Returns `true` if the caller's project has a service of this name on this host, even a stopped service.
    fn is_of_project(self, config: &RunningConfig) -> bool {
        self.is_running_in_project(config)
            || self.plan.project.as_ref().is_some_and(|own| {
                own.host_services.contains_key(self.name) || own.services.contains(self.name)
            })
    }

    /// Returns the container at `address` if it belongs to another project and has the name as its service name.
    fn other_project_at(
        self,
        config: &RunningConfig,
        address: IpAddr,
    ) -> Option<&Arc<MeshService>> {
        let service = config.container_at(address)?;
        let other = &service.container()?.plan;
        let has_name = other.compose_service == self.name
            || ServiceName::parse(&service.name).name() == self.name;
        (has_name && is_of_another(self.plan.project.as_ref(), other.project.as_ref()))
            .then_some(service)
    }
}

/// Returns the running containers on this host that are instances of the service `key`.
fn instances<'a>(
    config: &'a RunningConfig,
    key: &'a str,
) -> impl Iterator<Item = &'a ContainerPlan> {
    let services = config
        .services
        .iter()
        .filter(move |service| service.name.eq_ignore_ascii_case(key));
    services
        .filter_map(|service| Some(&service.container()?.plan))
        .filter(|plan| !plan.is_one_off)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::ProjectPlan;
    use crate::shard::tests::containers::in_container;
    use crate::shard::tests::fixtures;
    use crate::testing::{CLUSTER, TestMesh};

    const WIKI: IpAddr = IpAddr::V4(Ipv4Addr::new(172, 18, 0, 2));

    fn plan(project: &str, service: &str, address: IpAddr) -> ContainerPlan {
        ContainerPlan {
            addresses: vec![address],
            subnets: vec!["172.18.0.0/16".parse().unwrap()],
            compose_service: service.to_owned(),
            project: Some(ProjectPlan {
                name: project.to_owned(),
                ..ProjectPlan::default()
            }),
            ..ContainerPlan::default()
        }
    }

    /// Returns a host on which the project `docs` runs the service `wiki`.
    fn host() -> RunningConfig {
        let wiki = fixtures::service(&TestMesh::new(CLUSTER), "wiki");
        RunningConfig {
            services: vec![in_container(&wiki, plan("docs", "wiki", WIKI))],
            ..RunningConfig::default()
        }
    }

    fn caller(change: impl FnOnce(&mut ProjectPlan)) -> ContainerPlan {
        let mut plan = plan("edge", "proxy", [172, 18, 0, 3].into());
        change(plan.project.as_mut().unwrap());
        plan
    }

    const fn wiki(plan: &ContainerPlan) -> ShortName<'_> {
        ShortName {
            caller: "proxy",
            plan,
            name: "wiki",
        }
    }

    #[test]
    fn container_of_other_project_is_hidden_only_if_caller_project_has_same_name() {
        let config = host();
        assert!(!wiki(&caller(|_| ())).is_hidden(&config, WIKI));
        let with_stopped_wiki =
            caller(|own| own.host_services = [("wiki".to_owned(), None)].into());
        assert!(wiki(&with_stopped_wiki).is_hidden(&config, WIKI));
        assert!(!wiki(&with_stopped_wiki).is_hidden(&config, [172, 18, 0, 9].into()));
    }

    #[test]
    fn stopped_container_with_host_scope_keeps_name_on_host() {
        let config = host();
        let stays = |scope| {
            let plan = caller(|own| own.host_services = [("wiki".to_owned(), scope)].into());
            wiki(&plan).stays_on_host(&config, "edge/wiki")
        };
        assert_eq!(stays(Some(ServiceScope::Host)), Some(true));
        assert_eq!(stays(Some(ServiceScope::Failover)), Some(false));
        assert_eq!(stays(None), Some(false));
        let without_wiki = caller(|_| ());
        assert_eq!(
            wiki(&without_wiki).stays_on_host(&config, "edge/wiki"),
            None
        );
        assert!(
            wiki(&without_wiki)
                .neighbours(&config, "edge/wiki")
                .is_empty()
        );
        assert_eq!(wiki(&without_wiki).neighbours(&config, "wiki"), [WIKI]);
    }

    #[test]
    fn name_resolves_to_other_hosts_only_if_every_instance_permits_it() {
        let host = Some(ServiceScope::Host);
        for (default_scope, scopes, expected) in [
            (None, Some("-"), false),
            (None, Some("host"), true),
            (None, None, false),
            (host, Some("-"), true),
            (host, Some("cluster failover"), false),
            (host, Some("cluster host"), true),
            (host, None, true),
        ] {
            let plan = caller(|own| own.default_scope = default_scope);
            let scopes: Option<Vec<_>> =
                scopes.map(|text| text.split(' ').map(str::to_owned).collect());
            assert_eq!(
                wiki(&plan).excludes_other_hosts(scopes.as_deref()),
                expected,
                "{default_scope:?} {scopes:?}"
            );
        }
    }
}
