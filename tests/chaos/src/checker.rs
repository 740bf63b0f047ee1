//! Checks whether the operations on one key are linearizable: each must appear to take effect at one instant between
//! its start and end, in an order that is consistent with all results.
//!
//! Implements a bounded search for such an order and describes the first result that has no valid order. The semantics
//! of a key are defined by [`KeyModel`].
//!
//! See Wing and Gong, "Testing and Verifying Concurrent Objects". The memoization of visited configurations follows
//! Lowe, "Testing for Linearizability".

use std::cmp::Reverse;
use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use crate::history::{KvOperation, KvOutcome, KvRequest};
use crate::model::KeyModel;

/// Maximum number of configurations (set of placed operations plus model state) that a search visits before giving up.
/// Each uses about 100 bytes.
pub const SEARCH_LIMIT: usize = 300_000;
/// Maximum number of surrounding operations reported with a violation.
const NEARBY_MAX: usize = 12;

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyVerdict {
    Linearizable,
    Violated(Box<OrderViolation>),
    /// The search reached its limit.
    Undecided,
}

/// The first operation with a result that no linearization allows. The history of all operations that ended earlier is
/// linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderViolation {
    pub operation: KvOperation,
    /// Context for the report: the most recent operations that started before `operation` ended, and the write of the
    /// value that it returned.
    pub nearby: Vec<KvOperation>,
}

/// Checks the operations on one key for linearizability. The key is assumed not to exist initially.
#[must_use]
pub fn check_key(operations: &[KvOperation], search_limit: usize) -> KeyVerdict {
    let search = |until| find_order(&steps_until(operations, until), search_limit);
    match search(Duration::MAX) {
        SearchResult::Found => return KeyVerdict::Linearizable,
        SearchResult::LimitReached => return KeyVerdict::Undecided,
        SearchResult::NoOrder => (),
    }
    // Binary search for the first violation. This works because every prefix of a linearizable history is linearizable.
    let mut known: Vec<_> = operations.iter().filter(|o| has_result(o)).collect();
    known.sort_by_key(|operation| operation.end);
    let first = known.partition_point(|o| search(o.end) != SearchResult::NoOrder);
    match known.get(first).or(known.last()) {
        Some(operation) => KeyVerdict::Violated(Box::new(OrderViolation {
            operation: **operation,
            nearby: nearby(operations, operation),
        })),
        None => KeyVerdict::Linearizable,
    }
}

fn has_result(operation: &KvOperation) -> bool {
    !matches!(operation.outcome, KvOutcome::Unknown | KvOutcome::Refused)
}

fn nearby(operations: &[KvOperation], violation: &KvOperation) -> Vec<KvOperation> {
    let mut nearby: Vec<_> = operations
        .iter()
        .filter(|other| other.start <= violation.end)
        .copied()
        .collect();
    nearby.sort_by_key(|operation| operation.start);
    let last = nearby.split_off(nearby.len().saturating_sub(NEARBY_MAX));
    if let KvOutcome::Read(Some(record)) = violation.outcome {
        nearby.retain(|other| other.request.value() == Some(record.value));
    } else {
        nearby.clear();
    }
    nearby.extend(last);
    nearby
}

impl fmt::Display for OrderViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "no order of the operations explains this result:")?;
        writeln!(f, "  {}", self.operation)?;
        write!(f, "the operations before and during it:")?;
        for operation in &self.nearby {
            write!(f, "\n  {operation}")?;
        }
        Ok(())
    }
}

/// The search's internal representation of an operation.
#[derive(Clone, Copy)]
struct SearchStep {
    request: KvRequest,
    outcome: KvOutcome,
    start: Duration,
    /// End time, or [`Duration::MAX`] if the result is unknown, since the operation may then take effect at any later
    /// time.
    end: Duration,
}

impl SearchStep {
    fn must_be_placed(&self) -> bool {
        self.outcome != KvOutcome::Unknown
    }

    /// Returns `true` for reads and failed conditional writes. A successful write never qualifies, even if it would be
    /// a no-op in the current state.
    fn never_changes_a_key(&self) -> bool {
        matches!(self.outcome, KvOutcome::Read(_) | KvOutcome::Written(false))
    }
}

/// Returns the history as it was known at time `until`, sorted by start time. Omits rejected requests, and reads and
/// renewals without a result, which do not constrain the order.
fn steps_until(operations: &[KvOperation], until: Duration) -> Vec<SearchStep> {
    let begun = operations.iter().filter(|o| o.start <= until);
    let mut steps: Vec<_> = begun
        .filter_map(|operation| {
            let is_known = has_result(operation) && operation.end <= until;
            let explains_nothing = operation.outcome == KvOutcome::Refused
                || matches!(operation.request, KvRequest::Get | KvRequest::Renew);
            if !is_known && explains_nothing {
                return None;
            }
            let (outcome, end) = if is_known {
                (operation.outcome, operation.end)
            } else {
                (KvOutcome::Unknown, Duration::MAX)
            };
            Some(SearchStep {
                request: operation.request,
                outcome,
                start: operation.start,
                end,
            })
        })
        .collect();
    steps.sort_by_key(|step| step.start);
    steps
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchResult {
    Found,
    NoOrder,
    LimitReached,
}

/// Bit set of the steps that have been placed in the candidate order.
#[derive(Clone, PartialEq, Eq, Hash)]
struct PlacedSteps(Vec<u64>);

impl PlacedSteps {
    fn insert(&mut self, step: usize) {
        self.0[step / 64] |= 1 << (step % 64);
    }

    fn remove(&mut self, step: usize) {
        self.0[step / 64] &= !(1 << (step % 64));
    }

    fn contains(&self, step: usize) -> bool {
        self.0[step / 64] & (1 << (step % 64)) != 0
    }

    /// Returns the index of the first step that has not been placed.
    fn first_missing(&self) -> usize {
        let full = self.0.iter().take_while(|word| **word == u64::MAX).count();
        let rest = self.0.get(full).map_or(0, |word| word.trailing_ones());
        full * 64 + rest as usize
    }
}

/// A stack frame of the search: a placed step and its candidate successors, with the most promising candidate last.
struct SearchFrame {
    placed: Option<usize>,
    next: Vec<(usize, KeyModel)>,
}

fn find_order(steps: &[SearchStep], limit: usize) -> SearchResult {
    let mut missing = steps.iter().filter(|step| step.must_be_placed()).count();
    if missing == 0 {
        return SearchResult::Found;
    }
    let mut placed = PlacedSteps(vec![0; steps.len().div_ceil(64)]);
    let mut visited = HashSet::new();
    let mut frames = vec![SearchFrame {
        placed: None,
        next: next_steps(steps, &placed, KeyModel::MISSING),
    }];
    while let Some(frame) = frames.last_mut() {
        let Some((step, state)) = frame.next.pop() else {
            if let Some(step) = frame.placed {
                placed.remove(step);
                missing += usize::from(steps[step].must_be_placed());
            }
            frames.pop();
            continue;
        };
        placed.insert(step);
        if !visited.insert((placed.clone(), state)) {
            placed.remove(step);
            continue;
        }
        missing -= usize::from(steps[step].must_be_placed());
        if missing == 0 {
            return SearchResult::Found;
        }
        if visited.len() >= limit {
            return SearchResult::LimitReached;
        }
        let next = next_steps(steps, &placed, state);
        frames.push(SearchFrame {
            placed: Some(step),
            next,
        });
    }
    SearchResult::NoOrder
}

/// Returns the steps that can take effect next, each with the resulting state.
fn next_steps(
    steps: &[SearchStep],
    placed: &PlacedSteps,
    state: KeyModel,
) -> Vec<(usize, KeyModel)> {
    let (candidates, earliest_end) = candidate_steps(steps, placed);
    // The next step takes effect before any unplaced step has ended, and so does an expiry that precedes it.
    let expired = state.expired_by(earliest_end);
    let mut next = Vec::new();
    for number in candidates {
        let step = &steps[number];
        let apply = |state: KeyModel| state.apply(step.request, step.outcome, step.start);
        next.extend(expired.and_then(apply).map(|after| (number, after)));
        let Some(after) = apply(state) else {
            continue;
        };
        // A read that pins the index of a value is ambiguous if an unplaced step writes the same value again.
        let is_written_again = |value| {
            let mut unplaced = steps
                .iter()
                .enumerate()
                .filter(|(other, _)| !placed.contains(*other));
            unplaced.any(|(_, other)| other.request.value() == Some(value))
        };
        let is_ambiguous = after != state
            && matches!(step.outcome, KvOutcome::Read(Some(record)) if is_written_again(record.value));
        if step.never_changes_a_key() && !is_ambiguous {
            // Place read-only steps greedily: if a valid order has this step later, it is also valid with the step
            // here.
            return vec![(number, after)];
        }
        // Skip a write with an unknown result if it would not change the state.
        if after != state || step.must_be_placed() {
            next.push((number, after));
        }
    }
    // Try steps with unknown results last (they have the latest end time), because most of them are not needed for a
    // valid order.
    next.sort_by_key(|(number, _)| Reverse(steps[*number].end));
    next
}

/// Returns the unplaced steps that no other unplaced step must precede, and the earliest end of an unplaced step.
fn candidate_steps(steps: &[SearchStep], placed: &PlacedSteps) -> (Vec<usize>, Duration) {
    let mut earliest_end = Duration::MAX;
    let mut candidates = Vec::new();
    for (number, step) in steps.iter().enumerate().skip(placed.first_missing()) {
        if step.start > earliest_end {
            break;
        }
        if !placed.contains(number) {
            earliest_end = earliest_end.min(step.end);
            candidates.push(number);
        }
    }
    (candidates, earliest_end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::history::KvRecord;

    #[test]
    fn lock_changes_holder_only_after_holding_session_ends() {
        let acquire = |at, session| {
            operation(
                (at, at + 1),
                KvRequest::Acquire { value: at, session },
                KvOutcome::Written(true),
            )
        };
        for (session, at, expected) in [(1, 3, true), (1, 9, false), (2, 3, false)] {
            let end = operation(
                (at, at + 1),
                KvRequest::EndSession { session },
                KvOutcome::Written(true),
            );
            let verdict = check_key(&[acquire(1, 1), end, acquire(6, 2)], SEARCH_LIMIT);
            assert_eq!(
                verdict == KeyVerdict::Linearizable,
                expected,
                "{session} {at}"
            );
        }
    }

    fn operation(at: (u64, u64), request: KvRequest, outcome: KvOutcome) -> KvOperation {
        let (start, end) = at;
        KvOperation {
            client: 0,
            start: Duration::from_secs(start),
            end: Duration::from_secs(end),
            request,
            outcome,
        }
    }

    fn read(at: (u64, u64), value: u64, index: u64) -> KvOperation {
        let record = KvRecord {
            value,
            index,
            session: None,
        };
        operation(at, KvRequest::Get, KvOutcome::Read(Some(record)))
    }

    fn put(at: (u64, u64), value: u64, outcome: KvOutcome) -> KvOperation {
        operation(at, KvRequest::Put { value }, outcome)
    }

    const DONE: KvOutcome = KvOutcome::Written(true);

    #[test]
    fn checker_reports_first_non_linearizable_operation() {
        let cas = |at, value, index, done| {
            operation(
                at,
                KvRequest::Cas { value, index },
                KvOutcome::Written(done),
            )
        };
        let missing = |at| operation(at, KvRequest::Get, KvOutcome::Read(None));
        // Each case lists a name, the operations, and the index of the first violating operation.
        let cases: [(&str, Vec<KvOperation>, Option<usize>); 9] = [
            (
                "a read during a write returns either value",
                vec![put((1, 9), 1, DONE), missing((2, 3)), read((4, 5), 1, 7)],
                None,
            ),
            (
                "the old value after the new one",
                vec![put((1, 9), 1, DONE), read((2, 3), 1, 7), missing((4, 5))],
                Some(2),
            ),
            (
                "an acknowledged write is gone",
                vec![put((1, 2), 1, DONE), missing((3, 4))],
                Some(1),
            ),
            (
                "an unknown write takes effect late",
                vec![
                    put((1, 2), 1, KvOutcome::Unknown),
                    missing((3, 4)),
                    read((5, 6), 1, 7),
                ],
                None,
            ),
            (
                "an unknown write takes effect twice",
                vec![
                    put((1, 2), 1, KvOutcome::Unknown),
                    read((3, 4), 1, 7),
                    put((5, 6), 2, DONE),
                    read((7, 8), 1, 9),
                ],
                Some(3),
            ),
            (
                "a refused write takes effect",
                vec![put((1, 2), 1, KvOutcome::Refused), read((3, 4), 1, 7)],
                Some(1),
            ),
            (
                "two succeed with the same index",
                vec![
                    put((1, 2), 1, DONE),
                    read((3, 4), 1, 7),
                    cas((5, 8), 2, 7, true),
                    cas((6, 9), 3, 7, true),
                ],
                Some(3),
            ),
            (
                "a condition that was met is refused",
                vec![
                    put((1, 2), 1, DONE),
                    read((3, 4), 1, 7),
                    cas((5, 6), 2, 7, false),
                ],
                Some(2),
            ),
            (
                "another value has the same index",
                vec![
                    put((1, 2), 1, DONE),
                    read((3, 4), 1, 7),
                    put((5, 6), 2, DONE),
                    read((7, 8), 2, 7),
                ],
                Some(3),
            ),
        ];
        for (name, operations, want) in cases {
            let found = match check_key(&operations, SEARCH_LIMIT) {
                KeyVerdict::Linearizable => None,
                KeyVerdict::Violated(violation) => Some(violation.operation),
                KeyVerdict::Undecided => panic!("{name}: the limit was reached"),
            };
            assert_eq!(found, want.map(|at| operations[at]), "{name}");
        }
    }

    #[test]
    fn key_may_expire_late_but_never_early() {
        let ttl = Duration::from_secs(10);
        let lease = operation((0, 1), KvRequest::PutWithTtl { value: 1, ttl }, DONE);
        let missing = |at| operation((at, at + 1), KvRequest::Get, KvOutcome::Read(None));
        let renew = |at, outcome| operation((at, at + 1), KvRequest::Renew, outcome);
        for (name, later, is_valid) in [
            ("on time", vec![missing(9)], true),
            ("late", vec![read((50, 51), 1, 7), missing(60)], true),
            ("early", vec![missing(8)], false),
            (
                "back after its expiry",
                vec![missing(11), read((13, 14), 1, 7)],
                false,
            ),
            (
                "despite a renewal",
                vec![renew(5, DONE), missing(12)],
                false,
            ),
            (
                "after a lost renewal",
                vec![renew(5, KvOutcome::Unknown), missing(12)],
                true,
            ),
            (
                "an early renewal fails",
                vec![renew(5, KvOutcome::Written(false))],
                false,
            ),
            (
                "renewed after its expiry",
                vec![missing(11), renew(13, DONE)],
                false,
            ),
            (
                "after its TTL was removed",
                vec![put((2, 3), 2, DONE), missing(20)],
                false,
            ),
        ] {
            let verdict = check_key(&[vec![lease], later].concat(), SEARCH_LIMIT);
            assert_eq!(verdict == KeyVerdict::Linearizable, is_valid, "{name}");
        }
    }

    #[test]
    fn rollback_restores_the_previous_value_exactly_once() {
        let before = [
            put((1, 2), 1, DONE),
            put((3, 4), 2, DONE),
            put((5, 6), 3, DONE),
            read((7, 8), 3, 7),
        ];
        let rollback =
            |at, value| operation((at, at + 1), KvRequest::Rollback { value, index: 7 }, DONE);
        for (name, later, is_valid) in [
            (
                "the previous value",
                vec![rollback(9, 2), read((11, 12), 2, 8)],
                true,
            ),
            (
                "the history has lost a version",
                vec![rollback(9, 1)],
                false,
            ),
            (
                "the old index returns",
                vec![rollback(9, 2), read((11, 12), 2, 5)],
                false,
            ),
            ("two succeed", vec![rollback(9, 2), rollback(9, 2)], false),
        ] {
            let verdict = check_key(&[before.to_vec(), later].concat(), SEARCH_LIMIT);
            assert_eq!(verdict == KeyVerdict::Linearizable, is_valid, "{name}");
        }
    }

    #[test]
    fn search_is_undecided_when_limit_is_reached() {
        let mut operations: Vec<_> = (0..40)
            .map(|value| put((1, 2), value, KvOutcome::Unknown))
            .collect();
        operations.push(read((3, 4), 99, 7));
        assert_eq!(check_key(&operations, 1_000), KeyVerdict::Undecided);
    }

    /// Brute-force reference: tries every order of every subset that includes all steps with known results.
    fn has_order_by_trying_all(left: &[SearchStep], state: KeyModel) -> bool {
        if !left.iter().any(SearchStep::must_be_placed) {
            return true;
        }
        (0..left.len()).any(|at| {
            let mut rest = left.to_vec();
            let step = rest.remove(at);
            let is_too_early = rest.iter().any(|other| other.end < step.start);
            let earliest_end = rest.iter().map(|other| other.end).fold(step.end, Ord::min);
            let before = std::iter::once(state).chain(state.expired_by(earliest_end));
            let mut after =
                before.filter_map(|state| state.apply(step.request, step.outcome, step.start));
            !is_too_early && after.any(|after| has_order_by_trying_all(&rest, after))
        })
    }

    fn any_operation() -> impl Strategy<Value = KvOperation> {
        let request = (0..10_u8, 1..4_u64, 0..4_u64, 0..2_usize);
        let outcome = (
            0..6_u8,
            1..4_u64,
            1..4_u64,
            proptest::option::of(0..2_usize),
        );
        (request, outcome, 0..12_u64, 0..6_u64).prop_map(|(request, outcome, start, length)| {
            let (kind, value, index, session) = request;
            let request = match kind {
                0 | 1 => KvRequest::Get,
                2 => KvRequest::Put { value },
                3 => KvRequest::Delete,
                4 => KvRequest::Cas { value, index },
                5 => KvRequest::Acquire { value, session },
                6 => KvRequest::PutWithTtl {
                    value,
                    ttl: Duration::from_secs(4),
                },
                7 => KvRequest::Renew,
                8 => KvRequest::Rollback { value, index },
                _ => KvRequest::Release { value, session },
            };
            let (kind, value, index, session) = outcome;
            let record = KvRecord {
                value,
                index,
                session: session.filter(|_| kind == 1),
            };
            let outcome = match (request, kind) {
                (_, 0) => KvOutcome::Unknown,
                (KvRequest::Get, 2) => KvOutcome::Read(None),
                (KvRequest::Get, _) => KvOutcome::Read(Some(record)),
                (_, 1) => KvOutcome::Written(false),
                _ => KvOutcome::Written(true),
            };
            operation((start, start + length), request, outcome)
        })
    }

    proptest! {
        #[test]
        fn search_agrees_with_brute_force(
            operations in proptest::collection::vec(any_operation(), 1..7)
        ) {
            let steps = steps_until(&operations, Duration::MAX);
            let has_order = has_order_by_trying_all(&steps, KeyModel::MISSING);
            let verdict = check_key(&operations, SEARCH_LIMIT);
            prop_assert_eq!(verdict == KeyVerdict::Linearizable, has_order, "{:?}", verdict);
        }
    }
}
