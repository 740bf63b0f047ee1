//! Typed views of the API responses that the migration inspects in both clusters. Records that are only copied are kept
//! as raw JSON.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};

use crate::failure::{CliExit, CliFailure};

/// Response of `/v1/agent/self`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct AgentDescription {
    pub(super) config: DescribedNode,
    pub(super) debug_config: DescribedSettings,
    pub(super) member: ListedMember,
    stats: DescribedStatistics,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct DescribedNode {
    pub(super) datacenter: String,
    pub(super) node_name: String,
    pub(super) server: bool,
    pub(super) version: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct DescribedSettings {
    pub(super) data_dir: String,
    version_metadata: String,
    #[serde(rename = "HTTPMaxConnsPerClient")]
    pub(super) connections_max: i64,
    #[serde(rename = "ACLDefaultPolicy")]
    default_policy: String,
    /// Newer Consul versions nest the default ACL policy in this field.
    #[serde(rename = "ACLResolverSettings")]
    resolver: Option<Box<DescribedSettings>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct DescribedStatistics {
    raft: BTreeMap<String, String>,
}

impl AgentDescription {
    pub(super) const PATH: &str = "/v1/agent/self";

    pub(super) fn is_weft(&self) -> bool {
        self.member.tags.build.contains("weft")
    }

    pub(super) fn is_enterprise(&self) -> bool {
        self.debug_config.version_metadata.starts_with("ent")
            || self.config.version.contains("+ent")
            || self.member.tags.build.contains("+ent")
    }

    pub(super) fn denies_by_default(&self) -> bool {
        let settings = &self.debug_config;
        settings.default_policy == "deny"
            || settings
                .resolver
                .as_ref()
                .is_some_and(|resolver| resolver.default_policy == "deny")
    }

    /// Returns the last Raft log index, or `None` for a client agent.
    pub(super) fn raft_index(&self) -> Option<u64> {
        self.stats.raft.get("last_log_index")?.parse().ok()
    }
}

/// A row of `/v1/agent/members`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedMember {
    pub(super) name: String,
    pub(super) addr: String,
    port: u16,
    status: u8,
    tags: ListedMemberTags,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ListedMemberTags {
    role: String,
    build: String,
}

impl ListedMember {
    pub(super) const PATH: &str = "/v1/agent/members";

    pub(super) fn is_server(&self) -> bool {
        self.tags.role == "consul"
    }

    pub(super) fn is_alive(&self) -> bool {
        self.status == 1
    }

    pub(super) fn has_left(&self) -> bool {
        self.status == 3
    }

    /// Returns the major and minor Consul version from the member's `build` tag, which looks like `1.8.7:` or
    /// `1.22.0+ent:0a1b2c3d`.
    pub(super) fn consul_version(&self) -> Option<(u32, u32)> {
        let mut numbers = self.tags.build.split('.').map(str::parse);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    }

    /// Returns the sorted gossip addresses of the live servers.
    pub(super) fn server_addresses(members: &[Self]) -> Vec<SocketAddr> {
        let servers = members
            .iter()
            .filter(|member| member.is_server() && member.is_alive());
        let mut addresses: Vec<_> = servers
            .filter_map(|server| {
                Some(SocketAddr::new(
                    server.addr.parse::<IpAddr>().ok()?,
                    server.port,
                ))
            })
            .collect();
        addresses.sort();
        addresses
    }
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ListedKey {
    pub(super) key: String,
    #[serde(deserialize_with = "from_base64")]
    pub(super) value: Bytes,
    pub(super) flags: u64,
    #[serde(default)]
    pub(super) session: String,
    pub(super) lock_index: u64,
    pub(super) create_index: u64,
    pub(super) modify_index: u64,
}

impl ListedKey {
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, CliFailure> {
        serde_json::from_slice(&self.value).map_err(|why| {
            CliFailure::new(
                CliExit::Negative,
                format!("the key {} is damaged: {why}", self.key),
            )
        })
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedSession {
    #[serde(rename = "ID")]
    pub(super) id: String,
    pub(super) name: String,
    pub(super) node: String,
    #[serde(rename = "LockDelay")]
    pub(super) lock_delay_nanos: u64,
    pub(super) behavior: String,
    #[serde(rename = "TTL")]
    pub(super) ttl: String,
    /// Legacy field that was superseded by `node_checks` and `service_checks`.
    #[serde(deserialize_with = "or_default")]
    pub(super) checks: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) node_checks: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub(super) service_checks: Vec<RecordWithId>,
}

impl ListedSession {
    pub(super) fn lock_delay(&self) -> Duration {
        Duration::from_nanos(self.lock_delay_nanos)
    }

    /// Returns a one-line description of the session, including which of `keys` it has locked.
    pub(super) fn describe<'k>(&self, keys: impl IntoIterator<Item = &'k ListedKey>) -> String {
        let held: Vec<_> = keys
            .into_iter()
            .filter(|key| key.session == self.id)
            .map(|key| key.key.as_str())
            .collect();
        let locks = if held.is_empty() {
            String::new()
        } else {
            format!(", which holds {}", held.join(", "))
        };
        format!(
            "session {} {:?} of {}{locks}",
            self.id, self.name, self.node
        )
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedCheck {
    pub(super) node: String,
    #[serde(rename = "CheckID")]
    pub(super) id: String,
    #[serde(rename = "ServiceID")]
    pub(super) service_id: String,
    #[serde(rename = "Type")]
    pub(super) kind: String,
    pub(super) status: String,
    pub(super) output: String,
    pub(super) notes: String,
}

impl ListedCheck {
    pub(super) fn is_critical(&self) -> bool {
        self.status == "critical"
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedService {
    pub(super) kind: String,
    #[serde(deserialize_with = "or_default")]
    pub(super) tags: Vec<String>,
    pub(super) enable_tag_override: bool,
    pub(super) address: String,
    pub(super) port: u32,
    #[serde(deserialize_with = "or_default")]
    pub(super) meta: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    connect: ListedConnectSettings,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedConnectSettings {
    native: bool,
}

impl ListedService {
    pub(super) fn uses_mesh(&self) -> bool {
        !self.kind.is_empty() || self.connect.native
    }
}

/// Response of `/v1/catalog/node/NAME`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ServicesOfNode<S> {
    pub(super) services: BTreeMap<String, S>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct TokenSummary {
    #[serde(rename = "AccessorID")]
    pub(super) accessor_id: String,
    #[serde(deserialize_with = "or_default")]
    pub(super) policies: Vec<RecordWithId>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct RecordWithId {
    #[serde(rename = "ID")]
    pub(super) id: String,
}

/// Response of `/v1/connect/ca/roots`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedRoots {
    pub(super) trust_domain: String,
    #[serde(deserialize_with = "or_default")]
    pub(super) roots: Vec<ListedRoot>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedRoot {
    pub(super) root_cert: String,
    pub(super) active: bool,
}

impl ListedRoots {
    pub(super) const PATH: &str = "/v1/connect/ca/roots";

    pub(super) fn trusts(&self, trust_domain: &str, certificate: &str) -> bool {
        self.trust_domain == trust_domain
            && self
                .roots
                .iter()
                .any(|root| root.root_cert.trim() == certificate.trim())
    }
}

/// Deserializes `null` as the default value, because Go encodes a nil slice or map as `null`.
pub(super) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

fn from_base64<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    let text: String = or_default(from)?;
    STANDARD
        .decode(text)
        .map(Bytes::from)
        .map_err(D::Error::custom)
}
