//! The highest cluster version that this build supports, and the features that each version adds.

/// Highest cluster version that this build supports.
///
/// - Version 1 is the first release.
/// - Version 2 adds `LeaderStart` entries that advance cluster time, and registrations that replace a node.
/// - Version 3 adds ACLs.
/// - Version 4 adds canaries, ACME certificates, encrypted private keys in config entries, virtual addresses for
///   services behind terminating gateways, and cluster peering.
/// - Version 5 adds machine revocation, the recovery key, updates of individual intentions, and Vault as the CA.
/// - Version 6 adds the cluster CA, prepared queries that target a peer, allowed client networks, migration from
///   Consul, namespaces, reassignment of a service's former virtual address, group join tokens, and machine records.
/// - Version 7 adds credentials in revocation records, leaf certificate records, additional namespaces in join tokens,
///   Docker hosts with their grants of namespaces, ACME certificate profiles, unauthenticated sources of intentions,
///   weights in TCP routes, TTLs of keys, the history of keys and config entries, glob rules in ACL policies, and
///   prepared queries that merge datacenters and peers.
///
/// To add a command, increment this number and set the command's version in `required_cluster_version`.
///
/// A new field in a command, or in a record that it contains, also needs a new version. An older server would drop the
/// field when decoding the entry, and its state would diverge.
pub const CLUSTER_VERSION_MAX: u32 = 7;
