//! Builds the node's name, datacenter and domain, the join addresses, and the gossip encryption and TLS settings.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use weft_proto::locality::add_to_meta;
use weft_proto::v1;

use super::values::ConfigBuilder;
use crate::address_template;
use crate::cloud_join::CloudJoinQuery;
use crate::problem::ProblemCode;
use crate::raw::{RawGossip, RawJoinTokens, RawLocality, RawTls, RawTlsOptions};
use crate::runtime::AutoEncryptRole;
use crate::runtime::{
    ConfiguredGossipKey, EnrolmentConfig, JoinConfig, NodeConfig, RuntimeGossipConfig, TlsConfig,
    TlsOptions, TlsVersion,
};

/// Limits on node metadata, as in Consul: the number of pairs, and the key and value lengths in bytes.
const META_PAIRS_MAX: usize = 64;
const META_KEY_MAX: usize = 128;
const META_VALUE_MAX: usize = 512;

impl ConfigBuilder<'_> {
    pub(super) fn datacenter(&mut self, key: &str, given: Option<&str>) -> Option<String> {
        let name = given.filter(|name| !name.is_empty())?.to_lowercase();
        if !name
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_'))
        {
            let message = format!("{key} {name:?} may only have letters, digits, \"-\" and \"_\"");
            self.problem(ProblemCode::BadValue, key, message, None);
        }
        Some(name)
    }

    pub(super) fn domains(
        &mut self,
        domain: Option<&str>,
        alt: Option<&str>,
    ) -> (String, Option<String>) {
        let bare = |name: &str| name.trim_matches('.').to_lowercase();
        let domain = domain
            .map(bare)
            .filter(|d| !d.is_empty())
            .unwrap_or_else(|| "consul".into());
        let alt = Some(alt.map_or_else(|| "weft".into(), bare))
            .filter(|alt| !alt.is_empty() && *alt != domain);
        for (key, name) in [("domain", Some(&domain)), ("alt_domain", alt.as_ref())] {
            if let Some(name) = name.filter(|name| !name.split('.').all(is_dns_label)) {
                self.problem(
                    ProblemCode::BadValue,
                    key,
                    format!("{key} {name:?} is not a DNS name"),
                    None,
                );
            }
        }
        (domain, alt)
    }

    pub(super) fn node(
        &mut self,
        name: Option<String>,
        id: Option<String>,
        mut meta: BTreeMap<String, String>,
        locality: RawLocality,
    ) -> NodeConfig {
        let name = name.map(|n| n.trim().to_owned()).filter(|n| !n.is_empty());
        let name = name.unwrap_or_else(|| self.machine.host_name.clone());
        if name.is_empty() {
            self.problem(
                ProblemCode::BadValue,
                "node_name",
                "the host has no name",
                Some("set node_name"),
            );
        } else if name.chars().any(|c| c.is_control() || c == '/') {
            self.problem(
                ProblemCode::BadValue,
                "node_name",
                format!("node_name {name:?} contains \"/\" or a control character"),
                None,
            );
        } else if !is_dns_label(&name) {
            let message =
                format!("node_name {name:?} is not a DNS label, so DNS cannot find this node");
            self.problem(ProblemCode::Advice, "node_name", message, None);
        }
        let id = id.filter(|id| !id.is_empty()).map(|id| id.to_lowercase());
        if id
            .as_ref()
            .is_some_and(|id| uuid::Uuid::try_parse(id).is_err() || id.len() != 36)
        {
            self.problem(
                ProblemCode::BadValue,
                "node_id",
                "node_id is not a UUID",
                Some("write 8-4-4-4-12 hexadecimal digits"),
            );
        }
        self.add_locality(&mut meta, locality);
        self.node_meta(&meta);
        NodeConfig { name, id, meta }
    }

    fn add_locality(&mut self, meta: &mut BTreeMap<String, String>, locality: RawLocality) {
        let locality = v1::Locality {
            region: locality.region.unwrap_or_default(),
            zone: locality.zone.unwrap_or_default(),
        };
        if locality.region.is_empty() && !locality.zone.is_empty() {
            let message = "locality.zone cannot be set without locality.region";
            self.problem(
                ProblemCode::BadValue,
                "locality.zone",
                message,
                Some("set locality.region"),
            );
        }
        add_to_meta(meta, locality);
    }

    fn node_meta(&mut self, meta: &BTreeMap<String, String>) {
        if meta.len() > META_PAIRS_MAX {
            let message = format!(
                "node_meta has {} pairs; at most {META_PAIRS_MAX} are allowed",
                meta.len()
            );
            self.problem(ProblemCode::BadValue, "node_meta", message, None);
        }
        for (key, value) in meta {
            let place = format!("node_meta.{key}");
            let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
            if key.is_empty() || key.len() > META_KEY_MAX || !key.chars().all(allowed) {
                let message = format!(
                    "node_meta key {key:?} must have 1 to {META_KEY_MAX} characters: letters, digits, \"-\" and \"_\""
                );
                self.problem(ProblemCode::BadValue, &place, message, None);
            } else if key.starts_with("consul-") {
                let message = format!("node_meta key {key:?}: the prefix \"consul-\" is reserved");
                self.problem(ProblemCode::BadValue, &place, message, None);
            }
            if value.len() > META_VALUE_MAX {
                let message = format!(
                    "node_meta {key:?} has {} bytes; at most {META_VALUE_MAX} are allowed",
                    value.len()
                );
                self.problem(ProblemCode::BadValue, &place, message, None);
            }
        }
    }

    /// Builds the LAN join settings. `own` contains this node's advertised and bound gossip addresses.
    pub(super) fn join(
        &mut self,
        own: [SocketAddr; 2],
        mut start_join: Vec<String>,
        mut retry_join: Vec<String>,
        interval: Option<&str>,
        max: Option<i64>,
        rejoin_after_leave: Option<bool>,
    ) -> JoinConfig {
        let max = self.count_u32("retry_max", max, 0, 0..=i64::from(u32::MAX));
        let mut clouds = self.take_cloud_join_entries("retry_join", &mut retry_join);
        clouds.extend(self.take_cloud_join_entries("start_join", &mut start_join));
        let mut addresses = self.join_addresses("retry_join", retry_join);
        addresses.extend(self.join_addresses("start_join", start_join));
        // Some guides configure the first server to join itself. Consul accepts that, so weft drops the address.
        addresses.retain(|address| !is_own_gossip_address(address, own));
        JoinConfig {
            retry_join: addresses,
            clouds,
            retry_interval: self.duration_at_least("retry_interval", interval, "30s", "1s"),
            retry_max: (max > 0).then_some(max),
            rejoin_after_leave: rejoin_after_leave.unwrap_or(false),
        }
    }

    pub(super) fn enrolment(
        &mut self,
        token: Option<String>,
        token_file: Option<String>,
        raw: RawJoinTokens,
    ) -> EnrolmentConfig {
        let certificate = Self::path(raw.cert_file);
        let key = Self::path(raw.key_file);
        if certificate.is_some() != key.is_some() {
            self.problem(
                ProblemCode::Conflict,
                "join_tokens",
                "join_tokens needs both cert_file and key_file".to_owned(),
                Some("`weft init` creates both files and configures them"),
            );
        }
        let token = token.filter(|token| !token.is_empty());
        let token_file = Self::path(token_file);
        if token.is_some() && token_file.is_some() {
            self.problem(
                ProblemCode::Conflict,
                "join_token_file",
                "join_token and join_token_file are both set".to_owned(),
                Some("keep one"),
            );
        }
        EnrolmentConfig {
            token,
            token_file,
            signer: certificate.zip(key),
            certificate_ttl: self.duration_at_least(
                "join_tokens.certificate_ttl",
                raw.certificate_ttl.as_deref(),
                "720h",
                "10s",
            ),
        }
    }

    /// Removes the cloud auto-join entries from `given` and returns them parsed.
    pub(super) fn take_cloud_join_entries(
        &mut self,
        key: &str,
        given: &mut Vec<String>,
    ) -> Vec<CloudJoinQuery> {
        let (entries, addresses): (Vec<String>, Vec<String>) = std::mem::take(given)
            .into_iter()
            .partition(|entry| CloudJoinQuery::is_meant_by(entry));
        *given = addresses;
        let mut clouds = Vec::new();
        for entry in entries {
            match CloudJoinQuery::parse(&entry) {
                Ok(query) => clouds.push(query),
                Err(error) => {
                    self.problem(ProblemCode::BadValue, key, format!("{key}: {error}"), None);
                }
            }
        }
        clouds
    }

    pub(super) fn join_addresses(&mut self, key: &str, given: Vec<String>) -> Vec<String> {
        let mut out = Vec::new();
        for address in given {
            if address.starts_with("exec=") {
                let message =
                    format!("{key} {address:?}: commands that print addresses are not supported");
                self.problem(
                    ProblemCode::Unsupported,
                    key,
                    message,
                    Some("list IP addresses or host names, or name a provider"),
                );
                continue;
            }
            match address_template::expand(&address, &self.machine.interfaces) {
                Ok(text) => out.extend(text.split_whitespace().map(str::to_owned)),
                Err(error) => {
                    self.problem(ProblemCode::BadValue, key, format!("{key}: {error}"), None)
                }
            }
        }
        out
    }

    pub(super) fn gossip(
        &mut self,
        raw: RawGossip,
        encrypt: Option<&str>,
        verify: [Option<bool>; 2],
        reconnect: Option<&str>,
        [coordinates, keyring_file]: [bool; 2],
    ) -> RuntimeGossipConfig {
        let config = RuntimeGossipConfig {
            key: encrypt
                .filter(|key| !key.is_empty())
                .and_then(|key| self.gossip_key(key)),
            keyring_file,
            verify_incoming: verify[0].unwrap_or(true),
            verify_outgoing: verify[1].unwrap_or(true),
            gossip_nodes: self.count_u32("gossip_lan.gossip_nodes", raw.gossip_nodes, 3, 1..=64),
            gossip_interval: self.duration_at_least(
                "gossip_lan.gossip_interval",
                raw.gossip_interval.as_deref(),
                "150ms",
                "10ms",
            ),
            probe_interval: self.duration_at_least(
                "gossip_lan.probe_interval",
                raw.probe_interval.as_deref(),
                "700ms",
                "50ms",
            ),
            probe_timeout: self.duration_at_least(
                "gossip_lan.probe_timeout",
                raw.probe_timeout.as_deref(),
                "300ms",
                "10ms",
            ),
            suspicion_mult: self.count_u32(
                "gossip_lan.suspicion_mult",
                raw.suspicion_mult,
                4,
                1..=64,
            ),
            retransmit_mult: self.count_u32(
                "gossip_lan.retransmit_mult",
                raw.retransmit_mult,
                4,
                1..=64,
            ),
            reconnect_timeout: self.duration_at_least("reconnect_timeout", reconnect, "72h", "8h"),
            coordinates,
            allowed_networks: Vec::new(),
        };
        if config.probe_timeout > config.probe_interval {
            let message = "gossip_lan.probe_timeout is greater than probe_interval, so a probe could not finish before the next probe starts";
            self.problem(
                ProblemCode::Conflict,
                "gossip_lan.probe_timeout",
                message,
                None,
            );
        }
        config
    }

    fn gossip_key(&mut self, text: &str) -> Option<ConfiguredGossipKey> {
        let key = weft_proto::json::decode::base64(text)
            .ok()
            .filter(|key| matches!(key.len(), 16 | 24 | 32));
        if key.is_none() {
            let message = "encrypt is not a gossip key: it must be 16, 24 or 32 bytes in base64";
            self.problem(
                ProblemCode::BadValue,
                "encrypt",
                message,
                Some("generate a key with: weft keygen"),
            );
        }
        key.map(ConfiguredGossipKey::new)
    }

    pub(super) fn tls(&mut self, raw: RawTls) -> TlsConfig {
        let defaults = raw.defaults.unwrap_or_default();
        let mut part = |name: &str, own: Option<RawTlsOptions>| {
            self.tls_part(name, own.unwrap_or_default(), &defaults)
        };
        TlsConfig {
            internal_rpc: part("internal_rpc", raw.internal_rpc),
            https: part("https", raw.https),
            grpc: part("grpc", raw.grpc),
            auto_encrypt: AutoEncryptRole::Off,
        }
    }

    fn tls_part(&mut self, name: &str, own: RawTlsOptions, defaults: &RawTlsOptions) -> TlsOptions {
        let pick = |own: Option<String>, default: &Option<String>| {
            Self::path(own.or_else(|| default.clone()))
        };
        TlsOptions {
            ca_file: pick(own.ca_file, &defaults.ca_file),
            ca_path: pick(own.ca_path, &defaults.ca_path),
            cert_file: pick(own.cert_file, &defaults.cert_file),
            key_file: pick(own.key_file, &defaults.key_file),
            min_version: self.tls_version(
                name,
                own.tls_min_version.as_deref(),
                defaults.tls_min_version.as_deref(),
            ),
            cipher_suites: own
                .tls_cipher_suites
                .as_ref()
                .or(defaults.tls_cipher_suites.as_ref())
                .map(|list| {
                    list.split(',')
                        .map(|s| s.trim().to_owned())
                        .filter(|s| !s.is_empty())
                        .collect()
                })
                .unwrap_or_default(),
            verify_incoming: own
                .verify_incoming
                .or(defaults.verify_incoming)
                .unwrap_or(false),
            verify_outgoing: own
                .verify_outgoing
                .or(defaults.verify_outgoing)
                .unwrap_or(false),
            verify_server_hostname: own
                .verify_server_hostname
                .or(defaults.verify_server_hostname)
                .unwrap_or(false),
        }
    }

    fn tls_version(&mut self, name: &str, own: Option<&str>, default: Option<&str>) -> TlsVersion {
        let key = format!(
            "tls.{}.tls_min_version",
            if own.is_some() { name } else { "defaults" }
        );
        let given = own.or(default);
        let is_old = |version: &&str| {
            let old = ["TLSv1_0", "tls10", "TLSv1_1", "tls11"];
            old.iter().any(|word| word.eq_ignore_ascii_case(version))
        };
        if let Some(version) = given.filter(is_old) {
            let message = format!("{key} {version:?}: weft supports TLS 1.2 and newer only");
            // Report the problem only once, even though `tls.defaults` applies to three protocols.
            if !self.problems.iter().any(|one| one.message == message) {
                self.problem(
                    ProblemCode::Advice,
                    &key,
                    message,
                    Some("write \"TLSv1_2\""),
                );
            }
            return TlsVersion::V12;
        }
        let words = [
            ("TLSv1_2", TlsVersion::V12),
            ("tls12", TlsVersion::V12),
            ("TLSv1_3", TlsVersion::V13),
            ("tls13", TlsVersion::V13),
            ("TLS_AUTO", TlsVersion::V12),
        ];
        self.choice(&key, given, &words, TlsVersion::V12)
    }

    pub(super) fn tls_rules(&mut self, name: &str, options: &TlsOptions) {
        let key = |option: &str| match self.merged.span(&format!("tls.{name}.{option}")) {
            Some(_) => format!("tls.{name}.{option}"),
            None => format!("tls.defaults.{option}"),
        };
        let mut found = Vec::new();
        if options.cert_file.is_some() != options.key_file.is_some() {
            found.push((
                key("cert_file"),
                format!("tls.{name} has only one of cert_file and key_file"),
                "set both",
            ));
        }
        if options.verify_incoming && !options.has_roots() {
            let message = format!(
                "tls.{name}.verify_incoming is set, but there is no ca_file or ca_path to verify with"
            );
            found.push((key("verify_incoming"), message, "add ca_file"));
        }
        if options.verify_incoming && !options.has_certificate() {
            let message = format!(
                "tls.{name}.verify_incoming is set, but there is no cert_file and key_file"
            );
            found.push((key("verify_incoming"), message, "add both"));
        }
        if options.verify_outgoing && !options.has_roots() && name == "internal_rpc" {
            let message = format!(
                "tls.{name}.verify_outgoing is set, but there is no ca_file or ca_path to verify with"
            );
            found.push((key("verify_outgoing"), message, "add ca_file"));
        }
        for (key, message, hint) in found {
            self.problem(ProblemCode::Conflict, &key, message, Some(hint));
        }
    }
}

/// Returns `true` if `address`, an IP address with an optional port, is in `own`. The port defaults to Consul's gossip
/// port, 8301.
fn is_own_gossip_address(address: &str, own: [SocketAddr; 2]) -> bool {
    let bare = address.trim_start_matches('[').trim_end_matches(']');
    let with_port = || Some(SocketAddr::new(bare.parse().ok()?, 8301));
    let address: Option<SocketAddr> = address.parse().ok().or_else(with_port);
    address.is_some_and(|address| own.contains(&address))
}

/// Returns `true` if `label` is a valid RFC 1123 host label. Underscores are also allowed, because Consul users have
/// them in names.
pub(super) fn is_dns_label(label: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    !label.is_empty() && label.len() <= 63 && label.chars().all(inner)
}
