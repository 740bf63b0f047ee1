use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use proptest::prelude::*;

use super::chain::ChainVerifier;
use super::{AuditFaultKind, AuditReport, verify};
use crate::line::{AuditLineEncoder, ChainPosition};
use crate::tests::sample_event;

/// Verifies the contents of a single file.
pub(crate) fn verify_text(path: &Path, text: &[u8]) -> AuditReport {
    let mut chain = ChainVerifier::default();
    chain.read_file(path, text).unwrap();
    chain.finish(&[path.to_owned()])
}

/// Builds `count` newline-terminated log lines. Every tenth line is an `opened` line.
fn sample_lines(count: usize) -> Vec<Vec<u8>> {
    let mut encoder = AuditLineEncoder::new(ChainPosition::START, Arc::new(OnceLock::new()));
    let line = |number: usize| {
        let mut line = Vec::new();
        let at = Duration::from_millis(number as u64);
        if number.is_multiple_of(10) {
            encoder.opened(&mut line, at);
        } else {
            encoder.event(&mut line, at, &sample_event(&number.to_string()));
        }
        line
    };
    (0..count).map(line).collect()
}

/// Kind and line number of the reported fault, if any.
type FoundFault = Option<(AuditFaultKind, u64)>;

fn fault_of(text: &[u8]) -> FoundFault {
    let fault = verify_text(Path::new("audit.json"), text).fault;
    fault.map(|fault| (fault.kind, fault.line))
}

#[test]
fn report_summarizes_intact_log() {
    let lines = sample_lines(30);
    let report = verify_text(Path::new("audit.json"), &lines.concat());
    assert_eq!(report.fault, None);
    assert_eq!(
        (report.events, report.first_sequence, report.last_sequence),
        (27, 1, 30)
    );
    assert_eq!(report.from, "1970-01-01T00:00:00.000000Z");
    assert_eq!(report.to, "1970-01-01T00:00:00.029000Z");
    let last = String::from_utf8_lossy(&lines[29]);
    assert!(last.ends_with(&format!("\"hash\":\"{}\"}}\n", report.last_hash)));
}

#[test]
fn first_fault_is_reported_with_kind_and_line_number() {
    let lines = sample_lines(30);
    let edited = String::from_utf8_lossy(&lines[4])
        .replace("\"4\"", "\"5\"")
        .into_bytes();
    let with = |change: fn(&mut Vec<Vec<u8>>)| {
        let mut changed = lines.clone();
        change(&mut changed);
        fault_of(&changed.concat())
    };
    assert_eq!(with(|_| ()), None);
    let mut changed = lines.clone();
    changed[4] = edited;
    assert_eq!(
        fault_of(&changed.concat()),
        Some((AuditFaultKind::Edited, 5))
    );

    let removed = with(|lines| drop(lines.drain(4..7)));
    assert_eq!(removed, Some((AuditFaultKind::Missing, 5)));
    let first_removed = with(|lines| drop(lines.remove(0)));
    assert_eq!(first_removed, Some((AuditFaultKind::Missing, 1)));
    let repeated = with(|lines| lines.insert(8, lines[2].clone()));
    assert_eq!(repeated, Some((AuditFaultKind::Inserted, 9)));
    let inserted = with(|lines| lines.insert(8, b"{\"sequence\":9}\n".to_vec()));
    assert_eq!(inserted, Some((AuditFaultKind::Inserted, 9)));
    let moved = with(|lines| lines.swap(3, 4));
    assert_eq!(moved, Some((AuditFaultKind::Inserted, 4)));
    let cut_off = with(|lines| lines[29].truncate(40));
    assert_eq!(cut_off, Some((AuditFaultKind::CutOff, 30)));
    let appended = with(|lines| lines.push(b"\n".to_vec()));
    assert_eq!(appended, Some((AuditFaultKind::Edited, 31)));
    assert_eq!(fault_of(b""), Some((AuditFaultKind::Missing, 1)));
    assert_eq!(
        fault_of(b"2026-11-23 agent started\n"),
        Some((AuditFaultKind::Edited, 1))
    );
}

#[test]
fn forged_line_with_recomputed_hash_breaks_chain() {
    let mut lines = sample_lines(9);
    // Forge a line with the correct sequence number and `prev_hash`.
    let mut encoder = AuditLineEncoder::new(ChainPosition::START, Arc::new(OnceLock::new()));
    let mut forged = Vec::new();
    encoder.opened(&mut forged, Duration::ZERO);
    assert_eq!(forged, lines[0]);
    forged.clear();
    encoder.event(&mut forged, Duration::ZERO, &sample_event("forged"));

    let original = std::mem::replace(&mut lines[1], forged.clone());
    assert_eq!(fault_of(&lines.concat()), Some((AuditFaultKind::Edited, 2)));
    lines[1] = original;
    lines.insert(1, forged);
    assert_eq!(
        fault_of(&lines.concat()),
        Some((AuditFaultKind::Inserted, 2))
    );
}

#[test]
fn files_are_verified_in_sequence_order() {
    let folder = tempfile::tempdir().unwrap();
    let lines = sample_lines(40);
    let write = |name: &str, lines: &[Vec<u8>]| -> PathBuf {
        let path = folder.path().join(name);
        fs::write(&path, lines.concat()).unwrap();
        path
    };
    let files = [
        write("audit.json", &lines[30..]),
        write("audit-9.json", &lines[..10]),
        write("audit-8.json", &lines[20..30]),
        write("audit-7.json", &lines[10..20]),
        write("empty.json", &[]),
    ];
    let mut read = 0;
    let report = verify(&files, &mut |bytes| read += bytes).unwrap();
    assert_eq!((report.events, report.fault), (36, None));
    assert_eq!(read, lines.concat().len() as u64);
    let twice = [files[1].clone(), files[3].clone(), files[1].clone()];
    assert_eq!(verify(&twice, &mut |_| ()).unwrap().fault, None);

    let without_third = [files[0].clone(), files[1].clone(), files[3].clone()];
    let fault = verify(&without_third, &mut |_| ()).unwrap().fault.unwrap();
    assert_eq!(
        (&fault.file, fault.line, fault.kind),
        (&files[0], 1, AuditFaultKind::Missing)
    );
    assert!(
        fault.message.contains("lines 21 to 30"),
        "{}",
        fault.message
    );

    let missing = verify(&[folder.path().join("none")], &mut |_| ()).unwrap_err();
    assert!(missing.to_string().contains("none"));
}

#[test]
fn mixing_logs_from_two_agents_is_reported_as_fault() {
    let folder = tempfile::tempdir().unwrap();
    let first = folder.path().join("a");
    let second = folder.path().join("b");
    fs::write(&first, sample_lines(5).concat()).unwrap();
    fs::write(&second, sample_lines(3).concat()).unwrap();
    let fault = verify(&[first, second.clone()], &mut |_| ()).unwrap().fault;
    let fault = fault.unwrap();
    assert_eq!((fault.file, fault.line), (second, 1));
    assert!(
        fault.message.contains("another log begins here"),
        "{}",
        fault.message
    );
}

#[derive(Clone, Copy, Debug)]
enum ByteEdit {
    Replace(u8),
    Insert(u8),
    Remove,
}

fn any_edit() -> impl Strategy<Value = ByteEdit> {
    prop_oneof![
        any::<u8>().prop_map(ByteEdit::Replace),
        any::<u8>().prop_map(ByteEdit::Insert),
        Just(ByteEdit::Remove),
    ]
}

proptest! {
    #[test]
    fn any_single_byte_edit_is_detected(at in any::<prop::sample::Index>(), edit in any_edit()) {
        let intact = sample_lines(12).concat();
        let mut text = intact.clone();
        let at = at.index(text.len());
        match edit {
            ByteEdit::Replace(byte) => text[at] = byte,
            ByteEdit::Insert(byte) => text.insert(at, byte),
            ByteEdit::Remove => {
                text.remove(at);
            }
        }
        prop_assert_eq!(fault_of(&text).is_some(), text != intact);
    }

    #[test]
    fn moved_or_duplicated_line_is_detected(
        from in any::<prop::sample::Index>(),
        to in any::<prop::sample::Index>(),
        is_copy in any::<bool>(),
    ) {
        let intact = sample_lines(25);
        let mut lines = intact.clone();
        let from = from.index(lines.len());
        let to = to.index(lines.len());
        let line = if is_copy { lines[from].clone() } else { lines.remove(from) };
        lines.insert(to, line);
        prop_assert_eq!(fault_of(&lines.concat()).is_some(), lines != intact);
    }

    #[test]
    fn removed_lines_are_detected(from in 0_usize..9, count in 1_usize..9) {
        let mut lines = sample_lines(10);
        // Keep the last line, because removing lines from the end of a log cannot be detected.
        let end = (from + count).min(9);
        lines.drain(from..end);
        prop_assert!(fault_of(&lines.concat()).is_some());
    }

    #[test]
    fn verifier_reports_fault_on_arbitrary_input(text in prop::collection::vec(any::<u8>(), 0..300)) {
        prop_assert!(fault_of(&text).is_some());
    }
}
