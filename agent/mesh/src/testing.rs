//! An immutable catalog backend for tests that compile proxy plans.

use std::net::IpAddr;
use std::sync::Arc;

use weft_catalog::intention::DefaultPolicy;
use weft_catalog::{Catalog, CatalogState, WatchHub};
use weft_cluster::{
    Backend, NodeFollowGuard, ReadConsistency, ReadError, StateFreshness, WriteError,
};
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::config::MeshConfig;
use crate::inputs::catalog_reader::CatalogReader;
use crate::inputs::reader::CatalogInputReader;

struct FixedState(Arc<CatalogState>, WatchHub);

#[async_trait::async_trait]
impl Backend for FixedState {
    async fn write(&self, _: Command) -> Result<v1::Outcome, WriteError> {
        unreachable!("compiling only reads the state")
    }
    async fn barrier(&self, _: ReadConsistency) -> Result<StateFreshness, ReadError> {
        unreachable!("compiling only reads the state")
    }
    fn report_coordinate(&self, _: v1::Coordinate) -> Result<(), WriteError> {
        unreachable!("compiling only reads the state")
    }
    async fn follow(&self, _: &str) -> Result<NodeFollowGuard, ReadError> {
        unreachable!("compiling only reads the state")
    }
    fn state(&self) -> Arc<CatalogState> {
        self.0.clone()
    }
    fn hub(&self) -> &WatchHub {
        &self.1
    }
}

/// Returns a reader over the current state of `catalog`, configured as the agent on `node`.
pub(crate) fn input_reader(catalog: &mut Catalog, node: &str) -> CatalogInputReader {
    let (state, _) = catalog.publish();
    let backend = Arc::new(FixedState(state, WatchHub::new()));
    CatalogInputReader {
        catalog: CatalogReader::new(backend, None, None),
        pods: Default::default(),
        port_names: Default::default(),
        instances: Default::default(),
        config: MeshConfig {
            dns: None,
            domain: "consul".to_owned(),
            agent_ports: Default::default(),
            node_name: node.to_owned(),
            datacenter: "dc1".to_owned(),
            bind: IpAddr::from([0, 0, 0, 0]),
            default_policy: DefaultPolicy::Allow,
            builtin_proxy: true,
            seed: 0,
            threads: None,
            process: None,
            previous_process: None,
        },
    }
}
