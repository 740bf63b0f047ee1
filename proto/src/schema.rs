//! Which fields of the records in views an agent knows, so that a server sends it no others (ADR 47).
//!
//! An agent drops fields that it does not know. Its view would then differ from the server's, and it would refuse it.
//! Fields are only added, each with a higher number, so the last number of each message describes a version.
//!
//! Owns: these numbers, and removing later fields from a record.
//! Never: needs a change when a field is added: the table is generated from the `.proto` files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message;
use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field,
};

struct MessageSchema {
    name: &'static str,
    last_field: u32,
    /// The fields that are messages, with their names.
    nested: &'static [(u32, &'static str)],
}

const MESSAGES: &[MessageSchema] = include!(concat!(env!("OUT_DIR"), "/schema.rs"));

/// The fields of cluster version 4, whose agents do not send theirs. This list never changes.
const VERSION_4: [(&str, u32); 22] = [
    ("AcmeAccount", 5),
    ("AcmeIssuedCertificate", 6),
    ("AcmeOrder", 4),
    ("AcmeState", 10),
    ("Check", 16),
    ("ConfigEntry", 6),
    ("Coordinate", 2),
    ("Locality", 2),
    ("MeshCa", 10),
    ("MeshCutOff", 2),
    ("MeshRoot", 11),
    ("NamedPort", 3),
    ("Node", 8),
    ("Peering", 20),
    ("PreparedQuery", 17),
    ("QueryFailover", 3),
    ("QueryTarget", 2),
    ("QueryTemplate", 3),
    ("SealedKey", 2),
    ("Service", 17),
    ("ServiceAddress", 2),
    ("Weights", 2),
];

/// Number of the field `namespace` of `Service`.
const NAMESPACE_FIELD: u32 = 18;

/// The fields that an agent knows, and the namespaces that it may have. The default is all of this version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RecordSchema {
    /// The last known field of each message of which this version has more.
    shorter: Arc<BTreeMap<&'static str, u32>>,
    /// Besides `default`; `None`: all.
    namespaces: Option<Arc<BTreeSet<String>>>,
}

impl RecordSchema {
    /// The last field of each message in this version, as an agent sends them.
    #[must_use]
    pub fn own_last_fields() -> BTreeMap<String, u32> {
        MESSAGES
            .iter()
            .map(|message| (message.name.to_owned(), message.last_field))
            .collect()
    }

    /// The schema of an agent that has sent these numbers.
    #[must_use]
    pub fn of_agent(last_fields: &BTreeMap<String, u32>) -> Self {
        let known = |name: &str| {
            if last_fields.is_empty() {
                VERSION_4
                    .iter()
                    .find(|(known, _)| *known == name)
                    .map(|(_, last)| *last)
            } else {
                last_fields.get(name).copied()
            }
        };
        // A message that the agent does not know at all is in a field that it does not know.
        let shorter = MESSAGES.iter().filter_map(|message| {
            let last = known(message.name).filter(|last| *last < message.last_field)?;
            Some((message.name, last))
        });
        Self {
            shorter: Arc::new(shorter.collect()),
            namespaces: None,
        }
    }

    /// Whether the agent is of a version with namespaces. An older one gets none of their rows, to which it would apply the
    /// ACL rules of `default`.
    #[must_use]
    pub fn knows_namespaces(&self) -> bool {
        let last = self.shorter.get("Service");
        last.is_none_or(|last| *last >= NAMESPACE_FIELD)
    }

    /// This schema without the rows of other namespaces than these and `default`.
    #[must_use]
    pub fn only_namespaces(&self, mut namespaces: BTreeSet<String>) -> Self {
        namespaces.retain(|namespace| self.has_namespace(namespace));
        Self {
            shorter: self.shorter.clone(),
            namespaces: Some(Arc::new(namespaces)),
        }
    }

    /// Whether the agent gets the rows of a namespace.
    #[must_use]
    pub fn has_namespace(&self, namespace: &str) -> bool {
        let mut only = self.namespaces.iter();
        crate::service_name::is_default(namespace)
            || (self.knows_namespaces() && only.all(|only| only.contains(namespace)))
    }

    /// `record` without the fields that the agent does not know; `None` if it has none of them. `name`: of its message.
    #[must_use]
    pub fn reduce<M: Message + Default>(&self, name: &str, record: &M) -> Option<M> {
        if self.shorter.is_empty() {
            return None;
        }
        let whole = record.encode_to_vec();
        let reduced = self.known_fields(name, &whole)?;
        (reduced.len() < whole.len()).then(|| M::decode(&reduced[..]).ok())?
    }

    fn known_fields(&self, name: &str, mut encoded: &[u8]) -> Option<Vec<u8>> {
        let schema = MESSAGES.iter().find(|message| message.name == name)?;
        let last_field = self.shorter.get(name).copied().unwrap_or(u32::MAX);
        let mut kept = Vec::with_capacity(encoded.len());
        while !encoded.is_empty() {
            let field = encoded;
            let (number, wire_type) = decode_key(&mut encoded).ok()?;
            let mut value = encoded;
            skip_field(wire_type, number, &mut encoded, DecodeContext::default()).ok()?;
            if number > last_field {
                continue;
            }
            let Some((_, inner)) = schema.nested.iter().find(|(nested, _)| *nested == number)
            else {
                kept.extend_from_slice(&field[..field.len() - encoded.len()]);
                continue;
            };
            let length = usize::try_from(decode_varint(&mut value).ok()?).ok()?;
            let inner = self.known_fields(inner, value.get(..length)?)?;
            encode_key(number, WireType::LengthDelimited, &mut kept);
            encode_varint(inner.len() as u64, &mut kept);
            kept.extend(inner);
        }
        Some(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    fn without_last_field(message: &str) -> RecordSchema {
        let mut fields = RecordSchema::own_last_fields();
        *fields.get_mut(message).unwrap() -= 1;
        RecordSchema::of_agent(&fields)
    }

    #[test]
    fn a_field_is_removed_at_any_depth() {
        let address = |port| v1::ServiceAddress {
            address: "10.0.0.1".into(),
            port,
        };
        let service = |port| v1::Service {
            name: "db".into(),
            port: 1,
            tagged_addresses: BTreeMap::from([("lan".to_owned(), address(port))]).into(),
            ..Default::default()
        };
        let older = without_last_field("ServiceAddress");
        assert_eq!(older.reduce("Service", &service(80)), Some(service(0)));
        assert_eq!(older.reduce("Service", &service(0)), None);
    }

    #[test]
    fn an_agent_of_this_or_a_later_version_gets_everything() {
        let mut fields = RecordSchema::own_last_fields();
        assert_eq!(RecordSchema::of_agent(&fields), RecordSchema::default());
        fields.extend([("Node".to_owned(), 99), ("Future".to_owned(), 1)]);
        assert_eq!(RecordSchema::of_agent(&fields), RecordSchema::default());
    }

    #[test]
    fn an_agent_that_names_no_fields_gets_those_of_version_4() {
        let ca = |key: &str| v1::MeshCa {
            modify_index: 7,
            recovery_key: key.into(),
            ..Default::default()
        };
        let released = RecordSchema::of_agent(&BTreeMap::new());
        assert_eq!(released.reduce("MeshCa", &ca("ab")), Some(ca("")));
    }
}
