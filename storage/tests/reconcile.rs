//! Comparison with the masters' list of files: deletions, reports of missing and damaged files, and
//! grace periods, which protect a file from deletion for a while.

use storage::DiskOutput;
use wire::{
    Committed, Duration, ErrorCode, FileId, FixedPart, HaveRequest, JobId, Kind, LeaderHeartbeat,
    PeerId, ReconcileFiles,
};

use wire::limit::REPLICAS_DEFAULT;

use crate::scenario::*;

const A: FileId = FileId([0xA; 16]);
const B: FileId = FileId([0xB; 16]);

/// A registered node on which no file is in its grace period.
fn a_node_without_grace_periods() -> Scenario {
    let mut node = a_new_node();
    run(&mut node, GRACE_PERIOD);
    node
}

/// A node that has just registered. All its files are in their grace period.
fn a_new_node() -> Scenario {
    let mut node = a_storage_node(limits(), &[M1]);
    node.wait(Duration::ZERO);
    welcome(&mut node);
    node
}

fn welcome(node: &mut Scenario) {
    node.is_welcomed(REPLICAS_DEFAULT, b"");
}

/// Lets time pass, with a heartbeat of the leader every second. The disk performs periodic orders
/// at once. Returns all actions.
fn run(node: &mut Scenario, duration: Duration) -> Vec<String> {
    let mut all = Vec::new();
    for _ in 0..duration.as_secs() {
        let fixed = LeaderHeartbeat {
            is_leader: true,
            ..LeaderHeartbeat::DEFAULT
        };
        node.receives(M1, &fixed.frame(MASTER, b""));
        for action in node.wait(Duration::from_secs(1)) {
            if let Some(output) = periodic_result(&action) {
                node.performed(ticket(&action), output);
            }
            all.push(action);
        }
    }
    all
}

fn periodic_result(action: &str) -> Option<DiskOutput> {
    match action.split_once(' ')?.1 {
        "scrub" => Some(DiskOutput::Scrubbed {
            file: FileId::NIL,
            length: 0,
            is_right: true,
            damaged_count: 0,
        }),
        "empty trash" => Some(DiskOutput::TrashEmptied { is_full: false }),
        _ => None,
    }
}

/// Delivers a page of the leader's list, in which `true` marks a file as unreferenced. The disk
/// then reports the `missing` and `unlisted` files. Returns the resulting actions.
fn page(
    node: &mut Scenario,
    files: &[(FileId, bool)],
    missing: &[FileId],
    unlisted: &[FileId],
) -> Vec<String> {
    let orders = page_from(node, M1, files);
    assert!(orders[0].contains("compare"), "{orders:?}");
    let compared = DiskOutput::Compared {
        missing: missing.to_vec(),
        unlisted: unlisted.to_vec(),
    };
    node.performed(ticket(&orders[0]), compared)
}

fn page_from(node: &mut Scenario, from: PeerId, files: &[(FileId, bool)]) -> Vec<String> {
    send_page(node, from, files, false)
}

fn send_page(
    node: &mut Scenario,
    from: PeerId,
    files: &[(FileId, bool)],
    are_removed: bool,
) -> Vec<String> {
    let mut body: Vec<u8> = files.iter().flat_map(|(file, _)| file.0).collect();
    body.extend(wire::bits(files.iter().map(|(_, is_to_go)| *is_to_go)));
    let last = FileId([0xFF; 16]);
    let num_files = files.len() as u32;
    let fixed = ReconcileFiles {
        last,
        num_files,
        are_removed,
        ..ReconcileFiles::DEFAULT
    };
    node.receives(from, &fixed.frame(MASTER, &body))
}

fn committed(node: &mut Scenario, request: u64) -> Vec<String> {
    let fixed = Committed {
        request,
        ..Committed::DEFAULT
    };
    node.receives(M1, &fixed.frame(MASTER, b""))
}

fn refuse(node: &mut Scenario, request: u64, code: ErrorCode) -> Vec<String> {
    let frame = wire::error_frame(
        MASTER,
        code,
        Some(Kind::DropFiles),
        request,
        JobId::NIL,
        "no",
    );
    node.receives(M1, &frame)
}

#[test]
fn a_file_is_deleted_when_the_masters_have_agreed() {
    let mut node = a_node_without_grace_periods();
    assert_eq!(
        page_from(&mut node, PeerId(55), &[(A, true)]),
        [""; 0],
        "not from the leader"
    );
    let compare = page_from(&mut node, M1, &[(A, true), (B, false)]);
    assert_eq!(
        page_from(&mut node, M1, &[(A, true)]),
        [""; 0],
        "one page at a time"
    );
    let nothing = DiskOutput::Compared {
        missing: vec![],
        unlisted: vec![],
    };
    let drop = "to 101: drop 1 request 1";
    assert_eq!(node.performed(ticket(&compare[0]), nothing), [drop]);
    assert!(
        run(&mut node, Duration::from_secs(1)).contains(&drop.into()),
        "repeated until it is answered"
    );
    assert_eq!(committed(&mut node, 99), [""; 0], "another request");
    let discard = committed(&mut node, 1);
    assert!(discard[0].ends_with(" discard 1"), "{discard:?}");
    assert_eq!(committed(&mut node, 1), [""; 0]);
    node.performed(ticket(&discard[0]), DiskOutput::Discarded);
    assert!(!run(&mut node, Duration::from_secs(1)).contains(&drop.into()));
}

#[test]
fn a_file_stays_if_the_masters_refuse_the_deletion() {
    let mut node = a_node_without_grace_periods();
    let drop = "to 101: drop 1 request 1";
    assert_eq!(page(&mut node, &[(A, true)], &[], &[]), [drop]);
    assert_eq!(refuse(&mut node, 1, ErrorCode::Busy), [""; 0]);
    assert!(run(&mut node, Duration::from_secs(1)).contains(&drop.into()));
    refuse(&mut node, 1, ErrorCode::InvalidRequest);
    assert_eq!(committed(&mut node, 1), [""; 0], "the request is over");
    assert!(node.receives(C, &have(3, 1, &[A]))[0].contains("have"));
}

#[test]
fn a_file_that_is_being_deleted_does_not_count_as_stored() {
    let mut node = a_node_without_grace_periods();
    let file = sealed(7).file;
    page(&mut node, &[(file, true)], &[], &[]);
    let refused = |number: u64, kind: u8| {
        vec![format!(
            "to 1: error busy request {number} regarding {kind}"
        )]
    };
    assert_eq!(node.receives(C, &have(3, 1, &[file])), refused(3, 36));
    assert_eq!(node.receives(C, &begin(5, 7)), refused(1005, 30));
    assert_eq!(node.receives(C, &commit(5, 7)), refused(2005, 34));
    let discard = committed(&mut node, 1);
    assert_eq!(
        node.receives(C, &begin(5, 7)),
        refused(1005, 30),
        "the disk is deleting the file"
    );
    node.performed(ticket(&discard[0]), DiskOutput::Discarded);
    assert!(node.receives(C, &begin(5, 7))[0].ends_with("begin 1 length Some(7)"));
}

#[test]
fn a_file_is_not_deleted_soon_after_it_was_reported_as_stored() {
    let file = sealed(7).file;
    for asked in [have(3, 1, &[file]), begin(5, 7)] {
        let mut node = a_node_without_grace_periods();
        node.receives(C, &asked);
        assert_eq!(
            page(&mut node, &[(file, true)], &[], &[]),
            [""; 0],
            "an unreferenced file"
        );
        assert_eq!(
            page(&mut node, &[], &[], &[file]),
            [""; 0],
            "an unlisted file"
        );
        run(&mut node, 2 * GRACE_PERIOD);
        assert_eq!(
            page(&mut node, &[], &[], &[file]),
            ["to 101: drop 1 request 1"]
        );
    }
}

#[test]
fn no_file_is_deleted_soon_after_a_start_or_a_new_registration() {
    let mut node = a_new_node();
    assert_eq!(page(&mut node, &[(A, true)], &[], &[B]), [""; 0]);
    run(&mut node, GRACE_PERIOD);
    // The node registers again after the leader was silent.
    node.wait(Duration::from_secs(4));
    node.wait(Duration::from_secs(1));
    welcome(&mut node);
    assert_eq!(page(&mut node, &[(A, true)], &[], &[]), [""; 0]);
    run(&mut node, GRACE_PERIOD);
    // A welcome that only brings a new list of nodes does not renew the grace periods.
    welcome(&mut node);
    assert_eq!(
        page(&mut node, &[(A, true)], &[], &[]),
        ["to 101: drop 1 request 1"]
    );
}

#[test]
fn missing_and_damaged_files_are_reported_at_once() {
    let mut node = a_new_node();
    let reported = page(&mut node, &[(A, false), (B, true)], &[A, B], &[]);
    assert_eq!(
        reported,
        ["to 101: drop 1 request 1 lost"],
        "the other file is unreferenced"
    );
    assert_eq!(committed(&mut node, 1), [""; 0], "nothing to delete");
    let check = HaveRequest {
        num_files: 1,
        is_checked: true,
        ..HaveRequest::DEFAULT
    }
    .frame(CLIENT, &A.0);
    let read = node.receives(C, &check);
    assert!(read[0].ends_with("have 1 read"));
    let reported = node.performed(
        ticket(&read[0]),
        DiskOutput::Had {
            bits: vec![0],
            damaged: vec![A],
        },
    );
    assert_eq!(
        reported,
        ["to 1: had request 0 [0]", "to 101: drop 1 request 2 lost"]
    );
}

#[test]
fn a_file_that_is_uploaded_during_the_comparison_is_not_missing() {
    let mut node = a_new_node();
    let file = sealed(7).file;
    let compare = page_from(&mut node, M1, &[(file, false)]);
    let commit = node.receives(C, &commit(5, 7));
    node.performed(ticket(&commit[0]), DiskOutput::Committed(sealed(7)));
    let compared = DiskOutput::Compared {
        missing: vec![file],
        unlisted: vec![],
    };
    assert_eq!(
        node.performed(ticket(&compare[0]), compared),
        [""; 0],
        "the comparison was made before the upload"
    );
    assert_eq!(
        page(&mut node, &[(file, false)], &[file], &[]),
        ["to 101: drop 1 request 1 lost"]
    );
}

#[test]
fn files_are_scrubbed_one_at_a_time_at_a_limited_rate() {
    let mut node = a_new_node();
    let mut scrubs = Vec::new();
    for second in 0..100 {
        let fixed = LeaderHeartbeat {
            is_leader: true,
            ..LeaderHeartbeat::DEFAULT
        };
        node.receives(M1, &fixed.frame(MASTER, b""));
        for action in node.wait(Duration::from_secs(1)) {
            if action.ends_with("scrub") {
                scrubs.push(second);
                let is_right = scrubs.len() != 3;
                let reported = node.performed(
                    ticket(&action),
                    DiskOutput::Scrubbed {
                        file: A,
                        length: 160 << 20,
                        is_right,
                        damaged_count: 0,
                    },
                );
                assert_eq!(reported.len(), usize::from(!is_right), "{reported:?}");
            }
        }
    }
    assert_eq!(scrubs, [59, 69, 79, 89, 99]);
}

#[test]
fn a_file_that_a_user_deletes_has_a_short_grace_period() {
    let mut node = a_new_node();
    let page = |node: &mut Scenario, are_removed| {
        let compare = send_page(node, M1, &[(A, true)], are_removed);
        node.performed(
            ticket(&compare[0]),
            DiskOutput::Compared {
                missing: vec![],
                unlisted: vec![],
            },
        )
    };
    assert_eq!(
        page(&mut node, true),
        [""; 0],
        "a peer may be about to record it"
    );
    run(&mut node, Duration::from_secs(21));
    assert_eq!(
        page(&mut node, false),
        [""; 0],
        "without the flag, the full lease applies"
    );
    assert_eq!(page(&mut node, true), ["to 101: drop 1 request 1"]);
}
