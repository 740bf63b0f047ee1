//! Maps a queried name to the catalog view needed to resolve it.

use hickory_proto::rr::RecordType;
use weft_catalog::view::ViewTopic;

use crate::name::{MeshLookup, QueriedName};

/// Returns the topic of the catalog view needed to resolve `target`, or `None` if the catalog is not needed.
pub(super) fn topic_of(
    target: &QueriedName,
    qtype: RecordType,
    datacenter: &str,
) -> Option<ViewTopic> {
    let is_local = |dc: &Option<String>| {
        dc.as_deref()
            .is_none_or(|dc| dc.eq_ignore_ascii_case(datacenter))
    };
    let apex = || ViewTopic::service("consul");
    // SOA and NS queries for any name in a domain are answered with the records of the domain itself.
    if matches!(qtype, RecordType::SOA | RecordType::NS)
        && !matches!(target, QueriedName::Reverse(_) | QueriedName::Foreign)
    {
        return Some(apex());
    }
    Some(match target {
        QueriedName::Apex => apex(),
        QueriedName::Node { name, datacenter } if is_local(datacenter) => ViewTopic::node(name),
        QueriedName::Service {
            name, datacenter, ..
        } if is_local(datacenter) => ViewTopic::service(name),
        QueriedName::Query { name, datacenter } if is_local(datacenter) => ViewTopic::query(name),
        QueriedName::Mesh {
            name,
            way,
            datacenter,
        } if is_local(datacenter) => match way {
            MeshLookup::Connect => ViewTopic::connect(name),
            MeshLookup::Ingress => ViewTopic::ingress(name),
        },
        QueriedName::Virtual { name, datacenter } if is_local(datacenter) => {
            ViewTopic::connect(name)
        }
        QueriedName::Imported { peer, target } => {
            ViewTopic::of_peer(peer, topic_of(target, qtype, datacenter)?)
        }
        QueriedName::Reverse(ip) => ViewTopic::Address(*ip),
        _ => return None,
    })
}
