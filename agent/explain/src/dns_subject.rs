//! Determines the service or node that a DNS name refers to.

use weft_dns::QueriedName;

/// The resource that a DNS name refers to, used for permission checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsSubject {
    Service(String),
    Node(String),
    /// A prepared query, an address, or an invalid name.
    Other,
}

impl DnsSubject {
    /// Parses a name in one of the agents' `domains`.
    #[must_use]
    pub fn of_name(name: &str, domains: &[String]) -> Self {
        Self::of_target(QueriedName::parse(name, domains))
    }

    fn of_target(target: QueriedName) -> Self {
        match target {
            QueriedName::Service { name, .. }
            | QueriedName::Mesh { name, .. }
            | QueriedName::Virtual { name, .. } => Self::Service(name),
            QueriedName::Node { name, .. } => Self::Node(name),
            QueriedName::Imported { target, .. } => Self::of_target(*target),
            _ => Self::Other,
        }
    }
}
