//! Applies the leader's compare-and-set updates to the state of an `acme-certificate` entry.
//!
//! The config entry itself is not modified, so user writes do not conflict with renewals. The leader encrypts all
//! private keys before proposing the command.

use std::sync::Arc;

use weft_proto::v1;

use crate::config_entry::acme::ACME_STATE_BYTES_MAX;
use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::keys::{self, NamePairRef};
use crate::refusal::{CatalogCommandResult, applied, invalid};
use crate::rows::StateChange;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    command: &v1::AcmeCommand,
) -> CatalogCommandResult {
    let Some(wanted) = &command.wanted else {
        return Err(invalid("acme.missing", "the command has no state"));
    };
    if prost::Message::encoded_len(wanted) > ACME_STATE_BYTES_MAX {
        return Err(invalid(
            "acme.too_large",
            format!("a certificate and its keys have at most {ACME_STATE_BYTES_MAX} bytes"),
        ));
    }
    let name = keys::name(&command.name);
    let key = NamePairRef(Kind::AcmeCertificate.as_str(), &name);
    let Some(entry) = change.state.config.get(&key) else {
        return Ok(applied(false));
    };
    let current = entry.acme.as_ref().map_or(0, |state| state.modify_index);
    if command.expect_modify_index != current {
        return Ok(applied(false));
    }
    let mut entry = ParsedConfigEntry::clone(entry);
    entry.acme = Some(Arc::new(v1::AcmeState {
        modify_index: change.index,
        ..wanted.clone()
    }));
    change.put_config(entry);
    Ok(applied(true))
}
