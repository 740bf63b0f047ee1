//! Peering tokens in Consul's format (base64-encoded JSON), and validation of peer names.
//!
//! Only the cluster that generated a token can determine whether it is still valid.
//!
//! See the Consul docs, "Cluster peering", `/v1/peering/token`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize};
use weft_identity::peering::PeeringPortName;

/// Maximum size of a token. CA certificates make up most of it.
const TOKEN_BYTES_MAX: usize = 256 << 10;
const NAME_BYTES_MAX: usize = 63;
const COPY_ALL: &str = "copy all of the output of `weft peering generate-token`";

/// The content of a token.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct PeeringToken {
    #[serde(rename = "CA", deserialize_with = "null_as_empty")]
    pub(super) ca: Vec<String>,
    #[serde(deserialize_with = "null_as_empty")]
    pub(super) manual_server_addresses: Vec<String>,
    #[serde(deserialize_with = "null_as_empty")]
    pub(super) server_addresses: Vec<String>,
    pub(super) server_name: String,
    #[serde(rename = "PeerID")]
    pub(super) peer_id: String,
    pub(super) establishment_secret: String,
    pub(super) remote: TokenRemote,
}

/// The partition and datacenter that generated a token.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct TokenRemote {
    pub(super) partition: String,
    pub(super) datacenter: String,
}

/// Deserializes `null` as an empty list, because Go encodes empty lists as `null`.
fn null_as_empty<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

impl PeeringToken {
    pub(super) fn text(&self) -> String {
        // Serialization cannot fail, because the token contains only strings and lists of strings.
        STANDARD.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    /// Parses a token and the peering port name that it contains. Whitespace is ignored, because terminals wrap long
    /// lines.
    ///
    /// The error message describes the problem and the remedy.
    pub(super) fn parse(text: &str) -> Result<(Self, PeeringPortName), String> {
        let text: String = text.split_ascii_whitespace().collect();
        if text.is_empty() {
            return Err("the peering token is empty".to_owned());
        }
        let json = STANDARD.decode(&text).ok();
        let json = json.filter(|json| json.len() <= TOKEN_BYTES_MAX);
        let json =
            json.ok_or_else(|| format!("the peering token is not complete base64: {COPY_ALL}"))?;
        let token: Self = serde_json::from_slice(&json).map_err(|why| {
            format!("this is not a peering token ({why}): {COPY_ALL} in the other cluster")
        })?;
        let missing = [
            ("CA", token.ca.is_empty()),
            ("ServerAddresses", token.addresses().is_empty()),
            ("PeerID", token.peer_id.is_empty()),
            ("EstablishmentSecret", token.establishment_secret.is_empty()),
        ];
        if let Some((field, _)) = missing.iter().find(|(_, is_missing)| *is_missing) {
            return Err(format!("the peering token has no {field}: {COPY_ALL}"));
        }
        let name = PeeringPortName::parse(&token.server_name).ok_or_else(|| {
            format!(
                "the peering token has the ServerName {:?}, but it must be like \
                 server.dc1.peering.TRUST-DOMAIN",
                token.server_name
            )
        })?;
        Ok((token, name))
    }

    /// Returns the addresses to dial: the operator-specified addresses if there are any, or else the servers'
    /// addresses.
    pub(super) fn addresses(&self) -> &[String] {
        if self.manual_server_addresses.is_empty() {
            &self.server_addresses
        } else {
            &self.manual_server_addresses
        }
    }
}

/// Validates the name of a peering. The error message explains the naming rule to the user.
pub(super) fn check_peer_name(name: &str) -> Result<(), String> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let ends_plain = !name.starts_with('-') && !name.ends_with('-');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) && ends_plain {
        return Ok(());
    }
    Err(format!(
        "{name:?} cannot be the name of a peer: use 1 to {NAME_BYTES_MAX} lower-case letters, digits and dashes, with no dash at either end"
    ))
}

/// Returns `true` if `text` has the form `host:port`, such as `[::1]:8503` or `peer.example.com:8503`.
pub(super) fn is_host_port(text: &str) -> bool {
    if text.parse::<std::net::SocketAddr>().is_ok() {
        return true;
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    (1..=253).contains(&host.len())
        && host.bytes().all(is_plain)
        && port.parse::<u16>().is_ok_and(|port| port > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> PeeringToken {
        PeeringToken {
            ca: vec!["-----BEGIN CERTIFICATE-----".into()],
            server_addresses: vec!["192.0.2.1:8503".into()],
            server_name: "server.dc1.peering.11111111-2222.consul".into(),
            peer_id: "7e1f".into(),
            establishment_secret: "secret".into(),
            remote: TokenRemote {
                partition: String::new(),
                datacenter: "dc1".into(),
            },
            ..PeeringToken::default()
        }
    }

    #[test]
    fn token_uses_consul_fields_and_parses_with_line_breaks() {
        let text = token().text();
        let json: serde_json::Value =
            serde_json::from_slice(&STANDARD.decode(&text).unwrap()).unwrap();
        let keys: Vec<&String> = json.as_object().unwrap().keys().collect();
        let expected = [
            "CA",
            "EstablishmentSecret",
            "ManualServerAddresses",
            "PeerID",
            "Remote",
            "ServerAddresses",
            "ServerName",
        ];
        assert_eq!(keys, expected);
        let (begin, end) = text.split_at(40);
        let (parsed, name) = PeeringToken::parse(&format!(" {begin}\n{end}\n")).unwrap();
        assert!(parsed == token());
        assert_eq!(name.datacenter, "dc1");
        // Consul writes `null` for a token without manual addresses.
        let null = STANDARD.decode(&text).unwrap();
        let null = String::from_utf8(null).unwrap().replace("[],", "null,");
        assert!(PeeringToken::parse(&STANDARD.encode(null)).is_ok());
    }

    #[test]
    fn invalid_token_is_rejected_with_specific_error() {
        let without = |edit: fn(&mut PeeringToken)| {
            let mut token = token();
            edit(&mut token);
            token.text()
        };
        let whole = token().text();
        for (text, expected) in [
            (String::new(), "empty"),
            (whole[..whole.len() - 5].to_owned(), "base64"),
            (STANDARD.encode("{}"), "no CA"),
            (STANDARD.encode("[1]"), "not a peering token"),
            (
                without(|token| token.server_addresses.clear()),
                "no ServerAddresses",
            ),
            (without(|token| token.peer_id.clear()), "no PeerID"),
            (
                without(|token| token.server_name = "server.dc1.consul".into()),
                "ServerName",
            ),
        ] {
            let why = PeeringToken::parse(&text).err().unwrap();
            assert!(why.contains(expected), "{expected}: {why}");
        }
    }

    #[test]
    fn peer_names_and_addresses_are_validated() {
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        for (name, is_valid) in [
            ("east", true),
            ("eu-west-1", true),
            (&long[1..], true),
            (&long, false),
            ("", false),
            ("East", false),
            ("-east", false),
            ("ea.st", false),
        ] {
            assert_eq!(check_peer_name(name).is_ok(), is_valid, "{name}");
        }
        for (address, is_valid) in [
            ("192.0.2.1:8503", true),
            ("[2001:db8::1]:8503", true),
            ("peer.example.com:8503", true),
            ("peer.example.com", false),
            ("peer.example.com:0", false),
            (":8503", false),
            ("http://peer.example.com:8503", false),
        ] {
            assert_eq!(is_host_port(address), is_valid, "{address}");
        }
    }
}
