//! Limits the number of waiting blocking queries.
//!
//! There is a global limit and a limit per forwarding agent, so that a single agent cannot use up all permits.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

use crate::config::HttpLimits;
use crate::metrics::http::GaugeGuard;
use crate::request::error::ApiError;

/// Issues permits for blocking queries. The gauge shows how many are waiting.
#[derive(Debug, Default)]
pub(crate) struct BlockingQueryLimiter {
    gauge: Gauge,
    per_agent: Arc<Mutex<HashMap<String, usize>>>,
}

/// Permit for a blocking query; released when dropped.
#[derive(Debug)]
pub(crate) struct BlockingQueryPermit {
    _counted: GaugeGuard,
    _share: Option<AgentPermit>,
}

/// Permit that counts towards the limit of the forwarding agent.
#[derive(Debug)]
struct AgentPermit {
    agent: String,
    per_agent: Arc<Mutex<HashMap<String, usize>>>,
}

impl BlockingQueryLimiter {
    pub(crate) fn new(gauge: Gauge) -> Self {
        Self {
            gauge,
            per_agent: Arc::default(),
        }
    }

    /// Acquires a permit. `agent` is the node name of the forwarding agent, if any. Fails with status 429 if a limit is
    /// reached.
    pub(crate) fn enter(
        &self,
        limits: &HttpLimits,
        agent: Option<&str>,
    ) -> Result<BlockingQueryPermit, ApiError> {
        let max = limits.max_blocking_queries;
        let counted = GaugeGuard::increment(&self.gauge);
        if !usize::try_from(self.gauge.get()).is_ok_and(|waiting| waiting <= max) {
            return Err(ApiError::too_many(
                "http.blocking.too_many",
                format!(
                    "too many blocking queries, limit {max}: raise limits.http_max_blocking_queries or poll less"
                ),
            ));
        }
        let share = agent.map(|agent| self.share(agent, limits.max_blocking_queries_per_agent));
        Ok(BlockingQueryPermit {
            _counted: counted,
            _share: share.transpose()?,
        })
    }

    fn share(&self, agent: &str, max: usize) -> Result<AgentPermit, ApiError> {
        let mut per_agent = self.per_agent.lock();
        let waiting = per_agent.get(agent).copied().unwrap_or(0);
        if waiting >= max {
            return Err(ApiError::too_many(
                "http.blocking.too_many_of_agent",
                format!(
                    "too many blocking queries of the agent {agent:?} at this server, limit {max}: raise limits.rpc_max_blocking_queries_per_agent on the servers, or use ?cached"
                ),
            ));
        }
        per_agent.insert(agent.to_owned(), waiting + 1);
        Ok(AgentPermit {
            agent: agent.to_owned(),
            per_agent: self.per_agent.clone(),
        })
    }
}

impl Drop for AgentPermit {
    fn drop(&mut self) {
        let mut per_agent = self.per_agent.lock();
        let left = per_agent.get(&self.agent).map_or(0, |waiting| waiting - 1);
        match left {
            0 => drop(per_agent.remove(&self.agent)),
            left => drop(per_agent.insert(self.agent.clone(), left)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(all: usize, of_agent: usize) -> HttpLimits {
        HttpLimits {
            max_blocking_queries: all,
            max_blocking_queries_per_agent: of_agent,
            ..HttpLimits::default()
        }
    }

    #[test]
    fn blocking_query_permits_are_limited_and_released_on_drop() {
        let gauge = Gauge::default();
        let waiting = BlockingQueryLimiter::new(gauge.clone());
        let limits = limits(2, 2);
        let enter = || waiting.enter(&limits, None);
        let slots: Vec<_> = (0..2).map(|_| enter().unwrap()).collect();
        let refusal = enter().unwrap_err();
        assert!(refusal.text.contains("limits.http_max_blocking_queries"));
        assert_eq!(gauge.get(), 2);
        drop(slots);
        assert!(enter().is_ok());
        assert_eq!(gauge.get(), 0);
    }

    #[test]
    fn per_agent_limit_does_not_affect_other_agents() {
        let waiting = BlockingQueryLimiter::default();
        let limits = limits(10, 2);
        let greedy: Vec<_> = (0..2)
            .map(|_| waiting.enter(&limits, Some("greedy")).unwrap())
            .collect();
        let refusal = waiting.enter(&limits, Some("greedy")).unwrap_err();
        assert_eq!(refusal.reason, "http.blocking.too_many_of_agent");
        let setting = "limits.rpc_max_blocking_queries_per_agent";
        assert!(refusal.text.contains(setting), "{}", refusal.text);
        let _other = waiting.enter(&limits, Some("other")).unwrap();
        let _direct = waiting.enter(&limits, None).unwrap();
        // The rejected request holds no permit.
        assert_eq!(waiting.gauge.get(), 4);
        drop(greedy);
        assert_eq!(waiting.per_agent.lock().len(), 1);
        assert!(waiting.enter(&limits, Some("greedy")).is_ok());
    }
}
