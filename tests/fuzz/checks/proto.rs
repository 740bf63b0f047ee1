//! Fuzz checks for the duration parser in `weft_proto`.

use weft_proto::duration;

/// Checks that a duration round-trips through its printed form.
pub fn duration(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let parsed = duration::parse(text);
    let Ok(nanos) = duration::parse_nanos(text) else {
        assert!(parsed.is_err(), "{text:?}");
        return;
    };
    let printed = duration::format_nanos(nanos);
    assert_eq!(duration::parse_nanos(&printed), Ok(nanos), "{text:?}");
    match parsed {
        Ok(duration) => assert_eq!(duration::format(duration), printed, "{text:?}"),
        Err(_) => assert!(nanos < 0, "{text:?}"),
    }
}
