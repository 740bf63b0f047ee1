//! Tracks which proxies are run by external programs rather than by this agent.
//!
//! This is determined by settings, and by claims that external programs hold while they run. Changes take effect in the
//! next reconciliation.
//!
//! Two programs must never listen on the same port, because the kernel would distribute connections between them. The
//! agent therefore releases a proxy's ports before it confirms a claim, and runs the proxy again when the claim is
//! released or expires.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Map, Value};
use weft_catalog::mesh::{is_of_nomad, runs_in_nomad_job};
use weft_proto::v1;

/// Name of the setting that, if `false`, leaves a proxy to an external program. It can be set per proxy in
/// `Proxy.Config`, or for all proxies in the agent's `connect` block.
pub(crate) const BUILTIN_PROXY: &str = "builtin_proxy";
/// Minimum and maximum TTL of a claim.
pub(crate) const TTL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(10));
/// Grace period for a disconnected Envoy to reconnect before this agent takes over its proxy. If Envoy is still running
/// after that, it keeps the ports, and the agent hands the proxy back when Envoy reconnects.
const ENVOY_RECONNECT_GRACE: Duration = Duration::from_secs(3);
/// Effectively infinite TTL for the claim of a connected Envoy. The claim ends when the connection closes.
const CONNECTED_TTL: Duration = Duration::from_secs(1 << 32);
/// Maximum length of a holder's name in characters. Longer names are truncated.
const HOLDER_MAX: usize = 128;

/// The external program that runs a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExternalProxy {
    /// The settings require an external program, but no program has made a claim.
    Settings,
    /// The named program has claimed the proxy and configures it without this agent.
    Holder(String),
    /// The named program has claimed the proxy and receives its plan from this agent.
    Follower(String),
    /// The named Envoy runs the proxy and is configured by this agent.
    Envoy(String),
    /// The named weft sidecar task runs the proxy and is configured by this agent.
    SidecarTask(String),
    /// A Nomad task that has not connected yet. The agent does not run this proxy, because any program on the agent's
    /// network could then use the job's identity.
    NomadTask,
}

impl ExternalProxy {
    /// Returns a human-readable description.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Settings => format!("another program ({BUILTIN_PROXY} = false)"),
            Self::NomadTask => "a task of its Nomad job".to_owned(),
            Self::Holder(name)
            | Self::Follower(name)
            | Self::Envoy(name)
            | Self::SidecarTask(name) => name.clone(),
        }
    }

    /// Returns `true` if this agent compiles the proxy's plan. For a Nomad job, the plan is compiled before the task
    /// starts.
    pub(crate) const fn needs_plan(&self) -> bool {
        !matches!(self, Self::Settings | Self::Holder(_))
    }
}

/// An external program's claim to run a proxy.
struct ProxyClaim {
    holder: String,
    ttl: Duration,
    /// Monotonic time at which the claim expires. `None` until a reconciliation has processed the new or renewed claim.
    expires_at: Option<Duration>,
    /// Whether this agent has released the proxy's ports.
    ports_released: bool,
    /// Number of connected Envoys, or `None` if the holder is another kind of program. During a restart, the old and
    /// new Envoy are both connected.
    envoys: Option<u32>,
    /// True if the program has requested its plan.
    needs_plan: bool,
    /// True if the connected program is weft's sidecar task rather than Envoy.
    is_sidecar_task: bool,
}

/// Claims of external programs on this node, by proxy id.
#[derive(Default)]
pub(crate) struct ProxyClaims(Mutex<BTreeMap<String, ProxyClaim>>);

impl ProxyClaims {
    /// Lets `holder` run the proxy `id` for `ttl`, starting with the next reconciliation.
    ///
    /// A new claim replaces any existing claim. If `renews` is true and another program holds the claim, fails with
    /// that program's name. The number of claims is bounded, because reconciliations drop claims on unregistered
    /// proxies.
    pub(crate) fn claim(
        &self,
        id: &str,
        holder: &str,
        ttl: Duration,
        renews: bool,
    ) -> Result<(), String> {
        let holder: String = holder.chars().take(HOLDER_MAX).collect();
        let mut claims = self.0.lock();
        let before = claims.get(id);
        if let Some(other) = before.filter(|proxy_claim| renews && proxy_claim.holder != holder) {
            return Err(other.holder.clone());
        }
        let proxy_claim = ProxyClaim {
            holder,
            ttl,
            expires_at: None,
            ports_released: before.is_some_and(|proxy_claim| proxy_claim.ports_released),
            envoys: None,
            needs_plan: before.is_some_and(|proxy_claim| proxy_claim.needs_plan && renews),
            is_sidecar_task: false,
        };
        claims.insert(id.to_owned(), proxy_claim);
        Ok(())
    }

    /// Records that the claim's holder has requested the plan. Returns `true` on the first request.
    pub(crate) fn request_plan(&self, id: &str) -> bool {
        self.0
            .lock()
            .get_mut(id)
            .is_some_and(|proxy_claim| !std::mem::replace(&mut proxy_claim.needs_plan, true))
    }

    /// Returns `true` if an external program receives the proxy's plan from this agent.
    pub(crate) fn needs_plan(&self, id: &str) -> bool {
        self.0
            .lock()
            .get(id)
            .is_some_and(|proxy_claim| proxy_claim.needs_plan)
    }

    /// Returns `true` if the program receives its plan from this agent but cannot request virtual addresses on demand.
    pub(crate) fn needs_all_addresses(&self, id: &str) -> bool {
        self.0
            .lock()
            .get(id)
            .is_some_and(|proxy_claim| proxy_claim.needs_plan && !proxy_claim.is_sidecar_task)
    }

    /// Lets an Envoy or sidecar task run the proxy `id` while it is connected. If another kind of program holds the
    /// claim, fails with that program's name.
    pub(crate) fn begin_envoy(
        &self,
        id: &str,
        name: &str,
        is_sidecar_task: bool,
    ) -> Result<(), String> {
        let mut claims = self.0.lock();
        let before = claims.get(id);
        let envoys = match before.map(|proxy_claim| proxy_claim.envoys.ok_or(&proxy_claim.holder)) {
            None => 0,
            Some(Ok(envoys)) => envoys,
            Some(Err(other)) => return Err(other.clone()),
        };
        let proxy_claim = ProxyClaim {
            holder: name.chars().take(HOLDER_MAX).collect(),
            ttl: CONNECTED_TTL,
            expires_at: None,
            ports_released: before.is_some_and(|proxy_claim| proxy_claim.ports_released),
            envoys: Some(envoys + 1),
            needs_plan: true,
            is_sidecar_task,
        };
        claims.insert(id.to_owned(), proxy_claim);
        Ok(())
    }

    /// Records that an Envoy has disconnected. Returns `true` if no connections remain, in which case the claim expires
    /// after a grace period.
    pub(crate) fn end_envoy(&self, id: &str) -> bool {
        let mut claims = self.0.lock();
        let Some(proxy_claim) = claims.get_mut(id) else {
            return true;
        };
        let Some(envoys) = &mut proxy_claim.envoys else {
            return true;
        };
        *envoys = envoys.saturating_sub(1);
        if *envoys > 0 {
            return false;
        }
        proxy_claim.ttl = ENVOY_RECONNECT_GRACE;
        proxy_claim.expires_at = None;
        true
    }

    /// Releases the claim on `id`. If `holder` is given, only that holder's claim is released. Returns `true` if a
    /// claim was released.
    pub(crate) fn release(&self, id: &str, holder: Option<&str>) -> bool {
        let mut claims = self.0.lock();
        let is_theirs =
            |proxy_claim: &ProxyClaim| holder.is_none_or(|holder| proxy_claim.holder == holder);
        claims.get(id).is_some_and(is_theirs) && claims.remove(id).is_some()
    }

    /// Drops expired claims and claims on deregistered proxies at the start of a reconciliation. Returns the time at
    /// which the next claim expires.
    pub(crate) fn drop_expired(
        &self,
        now: Duration,
        is_registered: impl Fn(&str) -> bool,
    ) -> Option<Duration> {
        let mut claims = self.0.lock();
        claims.retain(|id, proxy_claim| {
            let until = *proxy_claim.expires_at.get_or_insert(now + proxy_claim.ttl);
            if until <= now && !is_of_nomad(id) {
                tracing::warn!(
                    proxy.id = %id,
                    proxy.holder = %proxy_claim.holder,
                    "external proxy's claim expired; running the proxy in this agent"
                );
            }
            until > now && is_registered(id)
        });
        claims
            .values()
            .filter_map(|proxy_claim| proxy_claim.expires_at)
            .min()
    }

    /// Marks the claims processed by the current reconciliation as effective. Called at the end of each reconciliation.
    pub(crate) fn mark_ports_released(&self) {
        for proxy_claim in self.0.lock().values_mut() {
            proxy_claim.ports_released |= proxy_claim.expires_at.is_some();
        }
    }

    /// Returns `true` if the agent has not released the proxy's ports yet.
    pub(crate) fn is_pending(&self, id: &str) -> bool {
        self.0
            .lock()
            .get(id)
            .is_some_and(|proxy_claim| !proxy_claim.ports_released)
    }

    /// Returns the external program that runs a proxy, or `None` if this agent runs it. `config` is the proxy's
    /// `Config` merged with config entries.
    pub(crate) fn external_proxy(
        &self,
        registered: &v1::Service,
        config: &Map<String, Value>,
        is_builtin_by_default: bool,
    ) -> Option<ExternalProxy> {
        if let Some(proxy_claim) = self.0.lock().get(&registered.id) {
            let name = proxy_claim.holder.clone();
            return Some(match proxy_claim.envoys {
                Some(_) if proxy_claim.is_sidecar_task => ExternalProxy::SidecarTask(name),
                Some(_) => ExternalProxy::Envoy(name),
                None if proxy_claim.needs_plan => ExternalProxy::Follower(name),
                None => ExternalProxy::Holder(name),
            });
        }
        if runs_in_nomad_job(registered) {
            return Some(ExternalProxy::NomadTask);
        }
        // Ignore a value that is not a boolean.
        let own = config.get(BUILTIN_PROXY).and_then(Value::as_bool);
        (!own.unwrap_or(is_builtin_by_default)).then_some(ExternalProxy::Settings)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW: Duration = Duration::from_secs(100);
    const TTL: Duration = Duration::from_secs(10);

    fn registered(id: &str, config: &Value) -> v1::Service {
        v1::Service {
            id: id.to_owned(),
            proxy_json: json!({"Config": config}).to_string(),
            ..v1::Service::default()
        }
    }

    fn check(own: Value, default: bool, held_at: Option<Duration>) -> Option<ExternalProxy> {
        let claims = ProxyClaims::default();
        if let Some(at) = held_at {
            claims.claim("web-proxy", "it", TTL, true).unwrap();
            claims.drop_expired(at, |_| true);
        }
        claims.drop_expired(NOW, |_| true);
        claims.external_proxy(
            &registered("web-proxy", &own),
            own.as_object().unwrap(),
            default,
        )
    }

    #[test]
    fn most_specific_setting_selects_builtin_or_external_proxy() {
        let held = Some(ExternalProxy::Holder("it".to_owned()));
        let set = Some(ExternalProxy::Settings);
        for (own, default, held_at, expected) in [
            (json!({}), true, None, None),
            (json!({}), false, None, set.clone()),
            (json!({"builtin_proxy": false}), true, None, set.clone()),
            (json!({"builtin_proxy": true}), false, None, None),
            (json!({"builtin_proxy": "no"}), true, None, None),
            (json!({"builtin_proxy": true}), true, Some(NOW), held),
            // The claim has expired.
            (json!({}), true, Some(NOW - TTL), None),
        ] {
            let found = check(own.clone(), default, held_at);
            assert_eq!(found, expected, "{own} {default} {held_at:?}");
        }
    }

    #[test]
    fn claim_is_pending_until_next_full_reconciliation_ends() {
        let claims = ProxyClaims::default();
        claims.drop_expired(NOW, |_| true);
        claims.claim("a", "it", TTL, false).unwrap();
        // The current reconciliation began before the claim was made.
        claims.mark_ports_released();
        assert!(claims.is_pending("a"));
        claims.drop_expired(NOW, |_| true);
        assert!(claims.is_pending("a"));
        claims.mark_ports_released();
        assert!(!claims.is_pending("a"));
        // Renewing a claim keeps it in effect.
        claims.claim("a", "it", TTL, true).unwrap();
        assert!(!claims.is_pending("a"));
    }

    #[test]
    fn claim_is_dropped_when_proxy_is_deregistered() {
        let claims = ProxyClaims::default();
        claims.claim("a", "it", TTL, false).unwrap();
        claims.claim("b", "it", TTL * 2, false).unwrap();
        assert_eq!(
            claims.drop_expired(NOW, |id| id == "b"),
            Some(NOW + TTL * 2)
        );
        assert!(!claims.release("a", None));
        assert!(claims.release("b", None));
    }

    #[test]
    fn envoy_claim_lasts_while_any_envoy_is_connected() {
        let claims = ProxyClaims::default();
        let round = |now| {
            claims.drop_expired(now, |_| true);
            claims.external_proxy(&registered("a", &json!({})), &Map::new(), true)
        };
        let envoy = |name: &str| Some(ExternalProxy::Envoy(name.to_owned()));
        claims.begin_envoy("a", "old", false).unwrap();
        assert_eq!(round(NOW), envoy("old"));
        claims.begin_envoy("a", "new", false).unwrap();
        assert!(!claims.end_envoy("a"));
        assert_eq!(round(NOW + TTL * 1_000), envoy("new"));
        assert!(claims.end_envoy("a"));
        assert_eq!(round(NOW), envoy("new"));
        assert_eq!(round(NOW + ENVOY_RECONNECT_GRACE), None);
        // An Envoy can neither take over nor end another program's claim.
        claims.claim("a", "it", TTL, false).unwrap();
        assert_eq!(claims.begin_envoy("a", "new", false), Err("it".to_owned()));
        assert!(claims.end_envoy("a"));
        assert_eq!(round(NOW), Some(ExternalProxy::Holder("it".to_owned())));
    }

    #[test]
    fn new_claim_replaces_previous_holder() {
        let claims = ProxyClaims::default();
        claims.claim("a", "old", TTL, false).unwrap();
        claims.claim("a", "new", TTL, false).unwrap();
        assert_eq!(claims.claim("a", "old", TTL, true), Err("new".to_owned()));
        assert!(!claims.release("a", Some("old")));
        assert!(claims.release("a", Some("new")));
    }

    #[test]
    fn nomad_proxy_is_external_unless_job_sets_builtin_proxy() {
        let ours = json!({"builtin_proxy": true});
        let check = |own: &Value| {
            let proxy = registered("_nomad-task-1-web-sidecar-proxy", own);
            ProxyClaims::default().external_proxy(&proxy, ours.as_object().unwrap(), true)
        };
        assert_eq!(check(&json!({})), Some(ExternalProxy::NomadTask));
        assert_eq!(check(&ours), None);
    }
}
