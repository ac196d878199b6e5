//! Accounts can read only the files that the masters allow.

use content::hash_bytes;
use wire::limit::WHOLE_FILE_SIZE_MAX;
use wire::query::KeyRights;
use wire::record::AdmittedKey;
use wire::{
    Answer, ClientKey, Duration, FileId, FileRequest, FixedPart, HaveRequest, LeaderHeartbeat,
    PutBegin, Record, Role,
};

use crate::scenario::*;

const ANN: ClientKey = ClientKey([1; 32]);

fn file() -> FileId {
    FileId::of(hash_bytes(b"a file"))
}

fn read() -> Vec<u8> {
    FileRequest {
        file_uuid: file(),
        request: 5,
        ..FileRequest::DEFAULT
    }
    .frame(CLIENT, &[])
}

/// Delivers the answer to the query with this request number.
fn answer(node: &mut Scenario, request: u64, are_allowed: &[bool]) -> Vec<String> {
    let fixed = Answer {
        request,
        ..Answer::DEFAULT
    };
    node.receives(
        M1,
        &fixed.frame(
            MASTER,
            &KeyRights {
                are_allowed: are_allowed.into(),
                quota: None,
            }
            .to_record(),
        ),
    )
}

fn a_node_that_knows_ann() -> Scenario {
    let limits = storage::StorageLimits {
        read_bytes_max: 2 * WHOLE_FILE_SIZE_MAX,
        ..limits()
    };
    let mut node = a_storage_node(limits, &[M1]);
    node.wait(Duration::from_millis(1));
    assert_eq!(node.learns_keys(&[ANN]), ["admit 1"]);
    node
}

#[test]
fn a_file_is_read_after_the_masters_have_agreed() {
    let mut node = a_node_that_knows_ann();
    for request in [
        read(),
        FileRequest {
            file_uuid: file(),
            ..FileRequest::DEFAULT
        }
        .seed_frame(CLIENT, &[]),
    ] {
        for _ in 0..3 {
            node.wait(Duration::from_secs(1));
            let heartbeat = LeaderHeartbeat {
                is_leader: true,
                ..LeaderHeartbeat::DEFAULT
            };
            node.receives(M1, &heartbeat.frame(MASTER, b""));
        }

        let asked = node.receives_from(ANN, &request);
        assert!(
            asked.len() == 1 && asked[0].starts_with("to 101: "),
            "{asked:?}"
        );

        let number = node.last_query.expect("it was asked");
        let served = answer(&mut node, number, &[true]);
        assert!(
            served.len() == 1 && served[0].contains(" read "),
            "{served:?}"
        );
        assert!(
            answer(&mut node, number, &[true]).is_empty(),
            "answered twice"
        );
    }

    // Requests of operators and nodes need no query.
    assert!(node.receives(wire::PeerId(9), &read())[0].contains(" read "));
}

#[test]
fn a_file_that_may_not_be_read_appears_unknown_and_must_be_uploaded_in_full() {
    let mut node = a_node_that_knows_ann();
    let mut is_refused = |message: &[u8], verdicts: &[bool]| {
        node.receives_from(ANN, message);
        let number = node.last_query.take().expect("it is asked each time");
        answer(&mut node, number, verdicts)
    };
    assert!(is_refused(&read(), &[false])[0].contains("file_unknown"));

    let begin = PutBegin {
        upload: 1,
        file_length: 6,
        hash: hash_bytes(b"a file"),
        ..PutBegin::DEFAULT
    };
    assert!(
        is_refused(&begin.frame(CLIENT, &[]), &[false; 2])[0].contains("not_allowed"),
        "a token for reading stores nothing"
    );
    node.receives_from(ANN, &begin.frame(CLIENT, &[]));
    let number = node.last_query.take().expect("it is asked again");
    answer(&mut node, number, &[true, false]);

    let mut is_refused = |message: &[u8]| {
        node.receives_from(ANN, message);
        let number = node.last_query.take().expect("it is asked each time");
        answer(&mut node, number, &[false])
    };
    is_refused(
        &HaveRequest {
            request: 1,
            num_files: 1,
            ..HaveRequest::DEFAULT
        }
        .frame(CLIENT, &file().0),
    );
    assert_eq!(
        node.begun,
        Some(wire::Hash::NIL),
        "the disk does not look for a copy"
    );
    assert_eq!(node.looked_for, [FileId::NIL]);
}

#[test]
fn without_masters_requests_of_accounts_are_refused_as_busy() {
    let mut node = a_node_that_knows_ann();
    node.wait(Duration::from_secs(30));
    let refused = node.receives_from(ANN, &read());
    assert!(refused[0].contains("busy"), "{refused:?}");
}

/// A node that knows the keys 1 to 40: two for each of the accounts 1 to 19, and two of workers
/// that serve everyone.
fn a_node_that_knows_many() -> Scenario {
    let mut node = a_storage_node(
        storage::StorageLimits {
            uploads_max: 20,
            ..limits()
        },
        &[M1],
    );
    node.wait(Duration::from_millis(1));
    let listed = |number: u8| {
        let (role, account) = if number > 38 {
            (Role::Worker, 0)
        } else {
            (Role::Client, number.div_ceil(2))
        };
        let key = ClientKey([number; 32]);
        let account = u64::from(account).into();
        AdmittedKey {
            key,
            role: role as u8,
            account,
            ..AdmittedKey::default()
        }
    };
    node.learns(&(1..=40).map(listed).collect::<Vec<_>>());
    node
}

#[test]
fn uploads_are_limited_by_account_and_a_tenth_stays_free_for_nodes() {
    let mut node = a_node_that_knows_many();
    let mut upload = 0;
    let mut may_begin = |key: u8| {
        upload += 1;
        let mut sent = node.receives_from(ClientKey([key; 32]), &begin(upload, 5));
        if let Some(number) = node.last_query.take() {
            sent = answer(&mut node, number, &[true, true]);
        }
        !sent[0].contains("busy")
    };
    assert_eq!(
        [1, 1, 2].map(&mut may_begin),
        [true, true, false],
        "both keys belong to one account"
    );
    assert_eq!((3..=38).filter(|key| may_begin(*key)).count(), 16);
    assert_eq!([39, 39, 40].map(&mut may_begin), [true, true, false]);
}

#[test]
fn a_worker_reads_what_the_masters_allow_and_continues_while_none_leads() {
    let mut node = a_node_that_knows_many();
    let worker = ClientKey([40; 32]);
    for (bits, word) in [(0, "not_allowed"), (1, " read ")] {
        node.receives_from(worker, &read());
        let number = node.last_query.take().expect("it was asked");
        assert!(answer(&mut node, number, &[bits == 1])[0].contains(word));
    }
    node.wait(Duration::from_secs(600));
    assert!(node.receives_from(worker, &read())[0].contains(" read "));
}

#[test]
fn workers_have_a_replica_checked_at_most_once_an_hour() {
    let mut node = a_node_that_knows_many();
    let worker = ClientKey([40; 32]);
    let check = HaveRequest {
        num_files: 1,
        is_checked: true,
        ..HaveRequest::DEFAULT
    }
    .frame(CLIENT, &file().0);
    node.receives_from(worker, &check);
    let number = node.last_query.take().expect("it was asked");
    let mut orders = answer(&mut node, number, &[true]);
    for (minutes, was_checked) in [(59, true), (1, false), (0, true)] {
        assert_eq!(
            orders[0].ends_with("have 1 read"),
            was_checked,
            "{orders:?}"
        );
        node.performed(
            ticket(&orders[0]),
            storage::core::DiskOutput::Had {
                bits: vec![1],
                damaged: Vec::new(),
            },
        );
        node.wait(Duration::from_secs(minutes * 60));
        orders = node.receives_from(worker, &check);
    }
}
