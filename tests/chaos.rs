//! Clients of three servers record what they see while servers are killed, paused and cut off: all of it is linearizable.
//!
//! The long form is `weft-chaos`, with many histories and more faults.

use std::time::Duration;

use weft_chaos::{ChaosPlan, FaultKind, FaultLengths, run};

use crate::support::WEFT;
use crate::support::netns::inside_namespaces;

#[test]
fn what_clients_see_under_faults_is_linearizable() {
    if !inside_namespaces() {
        return;
    }
    let mut faults = vec![
        FaultKind::Kill,
        FaultKind::Pause,
        FaultKind::Partition,
        FaultKind::OneWay,
        FaultKind::Loss,
    ];
    match FaultKind::Delay.missing() {
        None => faults.push(FaultKind::Delay),
        Some(needed) => println!("without delayed packets, which need {needed}"),
    }
    let plan = ChaosPlan {
        weft: WEFT.into(),
        servers: 3,
        // One history.
        length: Duration::from_millis(1),
        history: Duration::from_secs(15),
        fault_lengths: FaultLengths {
            pause: Duration::from_secs(2),
            other: Duration::from_secs(2),
        },
        seed: 1,
        faults,
        rate: 300,
        lease_reads: false,
        data: env!("CARGO_TARGET_TMPDIR").into(),
    };
    let report = run(&plan, |history| println!("{history}")).unwrap();
    println!("{report}");
    assert!(
        report.violations.is_empty(),
        "{}\n{}",
        report.violations.join("\n\n"),
        report.logs
    );
    assert!(
        report.operations > report.unanswered,
        "no request was answered"
    );
    assert_eq!(report.undecided, 0);
}
