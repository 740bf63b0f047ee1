//! Which proxies are run by external programs rather than by this agent.
//!
//! Owns: the settings that decide it, and the claims that external programs make for as long as they run.
//! Never: starts or stops a proxy; the next reconciliation does.
//!
//! Two programs must never listen at one port: the kernel would distribute connections between them. So the agent
//! releases a proxy's ports before it confirms a claim, and runs the proxy again when the claim is released or expires.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Map, Value};
use weft_catalog::mesh::{is_of_nomad, runs_in_nomad_job};
use weft_proto::v1;

/// Name of the setting; `false`: an external program runs the proxy. In `Proxy.Config` for one proxy, in the agent's
/// `connect` block for all.
pub(crate) const BUILTIN_PROXY: &str = "builtin_proxy";
/// Shortest and longest time that a claim is valid without being renewed.
pub(crate) const TTL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(10));
/// Time in which an Envoy can connect again before this agent runs its proxy. If Envoy still runs then, it has the ports,
/// and this agent releases the proxy when Envoy is connected again.
const ENVOY_ABSENCE_MAX: Duration = Duration::from_secs(3);
/// Validity of the claim of a connected Envoy: its connection ends it.
const WHILE_CONNECTED: Duration = Duration::from_secs(1 << 32);
/// Maximum length of a holder's name in characters; longer ones are cut.
const HOLDER_MAX: usize = 128;

/// The external program that runs a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExternalProxy {
    /// The settings require an external program; its name is not known.
    Settings,
    /// The program has made a claim, with this name.
    Holder(String),
    /// The program has made a claim, with this name, and gets its plan from this agent.
    Follower(String),
    /// An Envoy, with this name, which this agent configures.
    Envoy(String),
    /// weft's proxy as a sidecar task, with this name, which this agent configures.
    SidecarTask(String),
    /// A task of a Nomad job that is not connected. In the agent's network, any program could use the job's identity.
    NomadTask,
}

impl ExternalProxy {
    /// Description for the user.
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

    /// Whether this agent compiles the proxy's plan. That of a Nomad job is ready before its task starts.
    pub(crate) const fn needs_plan(&self) -> bool {
        !matches!(self, Self::Settings | Self::Holder(_))
    }
}

/// A claim of an external program to run a proxy.
struct ProxyClaim {
    holder: String,
    ttl: Duration,
    /// When the claim expires, on the monotonic clock; `None` until a reconciliation has seen the new or renewed claim.
    expires_at: Option<Duration>,
    /// Whether this agent has released the proxy's ports.
    ports_released: bool,
    /// Number of connected Envoys. During a restart, the old and the new one are connected. `None`: another program.
    envoys: Option<u32>,
    /// Whether the program has asked for its plan.
    needs_plan: bool,
    /// Whether weft's proxy stands in the place of Envoy.
    is_sidecar_task: bool,
}

/// Claims of external programs on this node, by proxy id.
#[derive(Default)]
pub(crate) struct ProxyClaims(Mutex<BTreeMap<String, ProxyClaim>>);

impl ProxyClaims {
    /// Lets `holder` run the proxy `id` for `ttl` from the next reconciliation on. A new claim replaces an existing
    /// one; a call that only `renews` fails with the current holder's name if that is another one. Reconciliations drop
    /// claims on proxies that are not registered, which limits their number.
    pub(crate) fn claim(
        &self,
        id: &str,
        holder: &str,
        ttl: Duration,
        renews: bool,
    ) -> Result<(), String> {
        let holder: String = holder.chars().take(HOLDER_MAX).collect();
        let mut holds = self.0.lock();
        let before = holds.get(id);
        if let Some(other) = before.filter(|hold| renews && hold.holder != holder) {
            return Err(other.holder.clone());
        }
        let hold = ProxyClaim {
            holder,
            ttl,
            expires_at: None,
            ports_released: before.is_some_and(|hold| hold.ports_released),
            envoys: None,
            needs_plan: before.is_some_and(|hold| hold.needs_plan && renews),
            is_sidecar_task: false,
        };
        holds.insert(id.to_owned(), hold);
        Ok(())
    }

    /// Notes that the holder of a claim wants the plan. Returns whether that is new.
    pub(crate) fn request_plan(&self, id: &str) -> bool {
        self.0
            .lock()
            .get_mut(id)
            .is_some_and(|hold| !std::mem::replace(&mut hold.needs_plan, true))
    }

    /// Whether an external program gets the plan of the proxy from this agent.
    pub(crate) fn needs_plan(&self, id: &str) -> bool {
        self.0.lock().get(id).is_some_and(|hold| hold.needs_plan)
    }

    /// Whether the program gets its plan from this agent, and cannot ask for the virtual addresses that it needs.
    pub(crate) fn needs_all_addresses(&self, id: &str) -> bool {
        self.0
            .lock()
            .get(id)
            .is_some_and(|hold| hold.needs_plan && !hold.is_sidecar_task)
    }

    /// Lets an Envoy or a sidecar task run the proxy `id` while it is connected. Fails with the name of another program that has a claim.
    pub(crate) fn begin_envoy(
        &self,
        id: &str,
        name: &str,
        is_sidecar_task: bool,
    ) -> Result<(), String> {
        let mut holds = self.0.lock();
        let before = holds.get(id);
        let envoys = match before.map(|hold| hold.envoys.ok_or(&hold.holder)) {
            None => 0,
            Some(Ok(envoys)) => envoys,
            Some(Err(other)) => return Err(other.clone()),
        };
        let hold = ProxyClaim {
            holder: name.chars().take(HOLDER_MAX).collect(),
            ttl: WHILE_CONNECTED,
            expires_at: None,
            ports_released: before.is_some_and(|hold| hold.ports_released),
            envoys: Some(envoys + 1),
            needs_plan: true,
            is_sidecar_task,
        };
        holds.insert(id.to_owned(), hold);
        Ok(())
    }

    /// Ends the connection of an Envoy. After the last one, the claim expires soon. Returns whether it was the last one.
    pub(crate) fn end_envoy(&self, id: &str) -> bool {
        let mut holds = self.0.lock();
        let Some(hold) = holds.get_mut(id) else {
            return true;
        };
        let Some(envoys) = &mut hold.envoys else {
            return true;
        };
        *envoys = envoys.saturating_sub(1);
        if *envoys > 0 {
            return false;
        }
        hold.ttl = ENVOY_ABSENCE_MAX;
        hold.expires_at = None;
        true
    }

    /// Releases the claim (of `holder`, if given). Returns whether there was one.
    pub(crate) fn release(&self, id: &str, holder: Option<&str>) -> bool {
        let mut holds = self.0.lock();
        let is_theirs = |hold: &ProxyClaim| holder.is_none_or(|holder| hold.holder == holder);
        holds.get(id).is_some_and(is_theirs) && holds.remove(id).is_some()
    }

    /// Begins a reconciliation: drops claims that have expired or whose proxy is gone. Returns when the next claim
    /// expires.
    pub(crate) fn begin_round(
        &self,
        now: Duration,
        is_registered: impl Fn(&str) -> bool,
    ) -> Option<Duration> {
        let mut holds = self.0.lock();
        holds.retain(|id, hold| {
            let until = *hold.expires_at.get_or_insert(now + hold.ttl);
            if until <= now && !is_of_nomad(id) {
                tracing::warn!(proxy.id = %id, proxy.holder = %hold.holder, "external proxy's claim expired; running the proxy in this agent");
            }
            until > now && is_registered(id)
        });
        holds.values().filter_map(|hold| hold.expires_at).min()
    }

    /// Ends a reconciliation: the claims that it saw are now in effect.
    pub(crate) fn end_round(&self) {
        for hold in self.0.lock().values_mut() {
            hold.ports_released |= hold.expires_at.is_some();
        }
    }

    /// Whether the agent still has to release the proxy's ports.
    pub(crate) fn is_pending(&self, id: &str) -> bool {
        self.0
            .lock()
            .get(id)
            .is_some_and(|hold| !hold.ports_released)
    }

    /// The external program that runs a proxy; `None`: this agent runs it. `config`: with the settings of config entries.
    pub(crate) fn external_proxy(
        &self,
        registered: &v1::Service,
        config: &Map<String, Value>,
        is_ours_by_default: bool,
    ) -> Option<ExternalProxy> {
        if let Some(hold) = self.0.lock().get(&registered.id) {
            let name = hold.holder.clone();
            return Some(match hold.envoys {
                Some(_) if hold.is_sidecar_task => ExternalProxy::SidecarTask(name),
                Some(_) => ExternalProxy::Envoy(name),
                None if hold.needs_plan => ExternalProxy::Follower(name),
                None => ExternalProxy::Holder(name),
            });
        }
        if runs_in_nomad_job(registered) {
            return Some(ExternalProxy::NomadTask);
        }
        // Ignore a value that is not a boolean.
        let own = config.get(BUILTIN_PROXY).and_then(Value::as_bool);
        (!own.unwrap_or(is_ours_by_default)).then_some(ExternalProxy::Settings)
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
        let holds = ProxyClaims::default();
        if let Some(at) = held_at {
            holds.claim("web-proxy", "it", TTL, true).unwrap();
            holds.begin_round(at, |_| true);
        }
        holds.begin_round(NOW, |_| true);
        holds.external_proxy(
            &registered("web-proxy", &own),
            own.as_object().unwrap(),
            default,
        )
    }

    #[test]
    fn the_most_specific_setting_decides_who_runs_a_proxy() {
        let held = Some(ExternalProxy::Holder("it".to_owned()));
        let set = Some(ExternalProxy::Settings);
        for (own, default, held_at, expected) in [
            (json!({}), true, None, None),
            (json!({}), false, None, set.clone()),
            (json!({"builtin_proxy": false}), true, None, set.clone()),
            (json!({"builtin_proxy": true}), false, None, None),
            (json!({"builtin_proxy": "no"}), true, None, None),
            (json!({"builtin_proxy": true}), true, Some(NOW), held),
            // Expired.
            (json!({}), true, Some(NOW - TTL), None),
        ] {
            let found = check(own.clone(), default, held_at);
            assert_eq!(found, expected, "{own} {default} {held_at:?}");
        }
    }

    #[test]
    fn a_hold_is_pending_until_a_round_that_saw_it_is_over() {
        let holds = ProxyClaims::default();
        holds.begin_round(NOW, |_| true);
        holds.claim("a", "it", TTL, false).unwrap();
        // That reconciliation began before the claim was made.
        holds.end_round();
        assert!(holds.is_pending("a"));
        holds.begin_round(NOW, |_| true);
        assert!(holds.is_pending("a"));
        holds.end_round();
        assert!(!holds.is_pending("a"));
        // Renewing a claim keeps it in effect.
        holds.claim("a", "it", TTL, true).unwrap();
        assert!(!holds.is_pending("a"));
    }

    #[test]
    fn a_hold_goes_with_its_proxy() {
        let holds = ProxyClaims::default();
        holds.claim("a", "it", TTL, false).unwrap();
        holds.claim("b", "it", TTL * 2, false).unwrap();
        assert_eq!(holds.begin_round(NOW, |id| id == "b"), Some(NOW + TTL * 2));
        assert!(!holds.release("a", None));
        assert!(holds.release("b", None));
    }

    #[test]
    fn an_envoy_has_its_proxy_for_as_long_as_one_is_connected() {
        let holds = ProxyClaims::default();
        let round = |now| {
            holds.begin_round(now, |_| true);
            holds.external_proxy(&registered("a", &json!({})), &Map::new(), true)
        };
        let envoy = |name: &str| Some(ExternalProxy::Envoy(name.to_owned()));
        holds.begin_envoy("a", "old", false).unwrap();
        assert_eq!(round(NOW), envoy("old"));
        holds.begin_envoy("a", "new", false).unwrap();
        assert!(!holds.end_envoy("a"));
        assert_eq!(round(NOW + TTL * 1_000), envoy("new"));
        assert!(holds.end_envoy("a"));
        assert_eq!(round(NOW), envoy("new"));
        assert_eq!(round(NOW + ENVOY_ABSENCE_MAX), None);
        // Another program keeps its claim, and an Envoy does not end it.
        holds.claim("a", "it", TTL, false).unwrap();
        assert_eq!(holds.begin_envoy("a", "new", false), Err("it".to_owned()));
        assert!(holds.end_envoy("a"));
        assert_eq!(round(NOW), Some(ExternalProxy::Holder("it".to_owned())));
    }

    #[test]
    fn the_newest_holder_wins() {
        let holds = ProxyClaims::default();
        holds.claim("a", "old", TTL, false).unwrap();
        holds.claim("a", "new", TTL, false).unwrap();
        assert_eq!(holds.claim("a", "old", TTL, true), Err("new".to_owned()));
        assert!(!holds.release("a", Some("old")));
        assert!(holds.release("a", Some("new")));
    }

    #[test]
    fn a_proxy_of_nomad_stays_in_its_job_unless_the_job_says_otherwise() {
        let ours = json!({"builtin_proxy": true});
        let check = |own: &Value| {
            let proxy = registered("_nomad-task-1-web-sidecar-proxy", own);
            ProxyClaims::default().external_proxy(&proxy, ours.as_object().unwrap(), true)
        };
        assert_eq!(check(&json!({})), Some(ExternalProxy::NomadTask));
        assert_eq!(check(&ours), None);
    }
}
