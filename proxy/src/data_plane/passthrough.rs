//! Builds the mesh gateways of a snapshot, reusing unchanged gateways.
//!
//! This cannot fail, because mesh gateways do not need a certificate.

use std::sync::Arc;

use super::DataPlane;
use crate::config::PassthroughGateway;
use crate::plan::ProxySnapshot;

impl DataPlane {
    /// Builds the mesh gateways of `snapshot`, in snapshot order.
    pub(super) fn passthroughs(&self, snapshot: &ProxySnapshot) -> Vec<Arc<PassthroughGateway>> {
        let last = self.last_config.as_ref();
        let last = last.map_or(&[][..], |(_, last)| &last.passthroughs[..]);
        let gateways = snapshot.services.iter().filter_map(|service| {
            let plan = service.passthrough.as_ref()?;
            let before = last.iter().find(|before| *before.id == *service.id);
            let is_same = |before: &&Arc<PassthroughGateway>| {
                before.plan == *plan && before.name == service.name
            };
            if let Some(same) = before.filter(is_same) {
                return Some(same.clone());
            }
            let outbox = self.outbox.clone();
            let before = before.map(|before| &**before);
            Some(Arc::new(PassthroughGateway::new(
                &service.id,
                &service.name,
                plan,
                outbox,
                before,
            )))
        });
        gateways.collect()
    }
}
