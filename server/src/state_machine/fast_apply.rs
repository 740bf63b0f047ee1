//! Recognizes commands that take only microseconds to apply by inspecting their first bytes, without decoding them.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use weft_proto::v1::KvVerb;

/// Field numbers of `Stamped.command` (`proto/weft/v1/command.proto`).
const FIRST_COMMAND: u32 = 10;
const KV: u32 = 12;
const SESSION_RENEW: u32 = 15;
/// Field number of `KvCommand.verb`.
const VERB: u32 = 1;

/// Maximum number of registered watches at which a command may still be applied on the Raft thread. In the worst case,
/// all watches are on the changed key.
const WATCHES_MAX: u64 = 256;

/// Returns `true` if applying the encoded `Stamped` takes only microseconds, because it changes a single key or session
/// and there are few `watches` to notify.
pub(crate) fn is_fast_to_apply(stamped: &[u8], watches: u64) -> bool {
    watches <= WATCHES_MAX && changes_one_row(stamped)
}

/// Returns `true` if `stamped` changes only one key or session, at a cost independent of the state's size. Returns
/// `false` for unrecognized input.
fn changes_one_row(mut stamped: &[u8]) -> bool {
    let body = &mut stamped;
    while let Ok((field, wire)) = decode_key(body) {
        match field {
            SESSION_RENEW => return true,
            KV => return wire == WireType::LengthDelimited && changes_one_key(body),
            FIRST_COMMAND.. => return false,
            _ => {}
        }
        if skip_field(wire, field, body, DecodeContext::default()).is_err() {
            return false;
        }
    }
    false
}

/// Returns `true` if the encoded `KvCommand` changes a single key. `body` starts at the length prefix. Relies on weft
/// encoding the verb first.
fn changes_one_key(body: &mut &[u8]) -> bool {
    if decode_varint(body).is_err() {
        return false;
    }
    let Ok((VERB, WireType::Varint)) = decode_key(body) else {
        return false;
    };
    let verb = decode_varint(body)
        .ok()
        .and_then(|verb| i32::try_from(verb).ok())
        .and_then(|verb| KvVerb::try_from(verb).ok());
    matches!(
        verb,
        Some(
            KvVerb::Set
                | KvVerb::Cas
                | KvVerb::Lock
                | KvVerb::Unlock
                | KvVerb::Renew
                | KvVerb::Persist
                | KvVerb::Delete
                | KvVerb::DeleteCas
        )
    )
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use weft_proto::v1::{self, stamped::Command};

    use super::*;

    fn is_single_row(command: Command) -> bool {
        let stamped = v1::Stamped {
            at_millis: 1_700_000_000_000,
            term: 7,
            scope: Some(v1::Scope::default()),
            rights_before_index: 0,
            accessor: "00000000-0000-0000-0000-000000000002".into(),
            command: Some(command),
        };
        changes_one_row(&stamped.encode_to_vec())
    }

    fn kv(verb: KvVerb) -> Command {
        Command::Kv(v1::KvCommand {
            verb: verb.into(),
            entry: Some(v1::KvEntry {
                key: "a".into(),
                ..v1::KvEntry::default()
            }),
            ..v1::KvCommand::default()
        })
    }

    #[test]
    fn single_key_and_session_renew_commands_are_fast() {
        for verb in [
            KvVerb::Set,
            KvVerb::Cas,
            KvVerb::Lock,
            KvVerb::Unlock,
            KvVerb::Delete,
            KvVerb::DeleteCas,
        ] {
            assert!(is_single_row(kv(verb)), "{verb:?}");
        }
        assert!(is_single_row(Command::SessionRenew(
            v1::SessionRenew::default()
        )));
    }

    #[test]
    fn multi_row_commands_are_not_fast() {
        for verb in [KvVerb::DeleteTree, KvVerb::GetTree, KvVerb::Unspecified] {
            assert!(!is_single_row(kv(verb)), "{verb:?}");
        }
        for command in [
            Command::Register(v1::Register::default()),
            Command::Deregister(v1::Deregister::default()),
            Command::SessionCreate(v1::SessionCreate::default()),
            Command::SessionDestroy(v1::SessionDestroy::default()),
            Command::SessionExpire(v1::SessionExpire::default()),
            Command::Txn(v1::Txn::default()),
            Command::TombstoneReap(v1::TombstoneReap::default()),
            Command::LeaderStart(v1::LeaderStart::default()),
        ] {
            assert!(!is_single_row(command.clone()), "{command:?}");
        }
    }

    #[test]
    fn malformed_input_is_not_fast() {
        for bytes in [&b""[..], b"\xff", b"\x62", b"\x62\x02", b"\x62\x02\x10\x01"] {
            assert!(!changes_one_row(bytes), "{bytes:?}");
        }
    }

    #[test]
    fn kv_write_is_not_fast_when_there_are_many_watches() {
        let put = v1::Stamped {
            command: Some(kv(KvVerb::Set)),
            ..v1::Stamped::default()
        }
        .encode_to_vec();
        assert_eq!(
            [0, WATCHES_MAX, WATCHES_MAX + 1].map(|watches| is_fast_to_apply(&put, watches)),
            [true, true, false]
        );
    }
}
