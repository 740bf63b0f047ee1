//! Compiles the application paths that clients may request without a certificate (`Expose.Paths`).
//!
//! See the Consul docs, "Expose paths configuration reference".

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::Value;
use weft_proto::v1;
use weft_proxy::config::TcpOrUnixAddress;
use weft_proxy::plan::{ExposedPathPlan, InboundPlan};

use crate::problem::ProxyProblem;

/// Compiles the exposed paths of a registration that has been merged with config entries. The listeners bind to the
/// same IP address as `inbound`.
pub(super) fn plans(
    service: &v1::Service,
    inbound: Option<&InboundPlan>,
    problems: &mut Vec<ProxyProblem>,
) -> Vec<ExposedPathPlan> {
    let proxy: Value = serde_json::from_str(&service.proxy_json).unwrap_or_default();
    let mut plans = Vec::new();
    for (at, written) in proxy["Expose"]["Paths"]
        .as_array()
        .into_iter()
        .flatten()
        .enumerate()
    {
        let port = |name: &str| {
            u16::try_from(written[name].as_u64()?)
                .ok()
                .filter(|port| *port != 0)
        };
        let path = written["Path"]
            .as_str()
            .filter(|path| path.starts_with('/'));
        let (Some(inbound), Some(path), Some(listener), Some(local)) =
            (inbound, path, port("ListenerPort"), port("LocalPathPort"))
        else {
            let what = format!(
                "Expose.Paths[{at}] is not served: it needs a Path that begins with /, ListenerPort and LocalPathPort, and its proxy needs a port"
            );
            problems.push(ProxyProblem::new("proxy.expose", what));
            continue;
        };
        let application = match &inbound.application {
            TcpOrUnixAddress::Tcp(address) => address.ip(),
            TcpOrUnixAddress::Unix(..) => Ipv4Addr::LOCALHOST.into(),
        };
        plans.push(ExposedPathPlan {
            bind: SocketAddr::new(inbound.bind.ip(), listener),
            path: path.to_owned(),
            application: SocketAddr::new(application, local),
            uses_http2: written["Protocol"]
                .as_str()
                .is_some_and(|protocol| protocol.eq_ignore_ascii_case("http2")),
        });
    }
    plans
}
