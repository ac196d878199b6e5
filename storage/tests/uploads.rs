//! Uploads: credit, repeated messages, limits and aborts.

use storage::{DiskError, DiskOutput};
use wire::{Duration, ErrorCode, PeerId};

use crate::scenario::*;

/// A node with the open upload 5 of `length` bytes. The next ticket is 2.
fn with_an_upload(length: u64) -> Scenario {
    let mut node = a_storage_node(limits(), &[]);
    let length_text = format!("#1 begin 1 length Some({length})");
    assert_eq!(node.receives(C, &begin(5, length)), [length_text]);
    let granted = node.performed(1, DiskOutput::Begun);
    assert_eq!(
        granted,
        ["to 1: grant 5 request 1005 contiguous 0 credit 4 flags 0"]
    );
    node
}

#[test]
fn an_upload_ends_with_a_receipt() {
    let mut node = with_an_upload(BLOCK + 3);
    assert_eq!(
        node.receives_payload(C, &block(5, 0), BLOCK),
        ["#2 write 1 0+1048576"]
    );
    assert_eq!(
        node.receives_payload(C, &block(5, BLOCK), 3),
        ["#3 write 1 1048576+3"]
    );
    let acked = node.performed(2, DiskOutput::Written { contiguous: BLOCK });
    assert_eq!(acked, ["to 1: ack 5 contiguous 1048576 credit 4"]);
    let acked = node.performed(
        3,
        DiskOutput::Written {
            contiguous: BLOCK + 3,
        },
    );
    assert_eq!(acked, ["to 1: ack 5 contiguous 1048579 credit 4"]);
    assert_eq!(
        node.receives(C, &commit(5, BLOCK + 3)),
        ["#4 commit 1 length 1048579"]
    );
    let done = node.performed(4, DiskOutput::Committed(sealed(BLOCK + 3)));
    assert_eq!(done, ["to 1: done 5 request 2005 length 1048579"]);
}

#[test]
fn a_small_file_takes_one_message() {
    let mut node = a_storage_node(limits(), &[]);
    let orders = node.receives_payload(C, &begin(5, 7), 7);
    assert_eq!(orders, ["#1 begin 1 length Some(7)", "#2 write 1 0+7"]);

    assert_eq!(node.performed(1, DiskOutput::Begun), [""; 0]);
    let written = node.performed(2, DiskOutput::Written { contiguous: 7 });
    assert_eq!(written, ["#3 commit 1 length 7"]);

    let done = node.performed(3, DiskOutput::Committed(sealed(7)));
    assert_eq!(done, ["to 1: done 5 request 1005 length 7"]);
}

#[test]
fn an_attached_part_of_a_file_is_ignored() {
    let mut node = a_storage_node(limits(), &[]);
    assert_eq!(node.receives_payload(C, &begin(5, 7), 6).len(), 1);
    assert!(node.performed(1, DiskOutput::Begun)[0].contains("grant 5"));
}

#[test]
fn a_stored_file_is_committed_without_uploading_it_again() {
    let mut node = a_storage_node(limits(), &[]);
    node.receives(C, &begin(5, 7));
    let granted = node.performed(1, DiskOutput::Exists { length: 7 });
    assert_eq!(
        granted,
        ["to 1: grant 5 request 1005 contiguous 7 credit 0 flags 1"]
    );
    assert_eq!(node.receives(C, &commit(5, 7)), ["#2 commit 2 length 7"]);
    let done = node.performed(2, DiskOutput::Committed(sealed(7)));
    assert_eq!(done, ["to 1: done 5 request 2005 length 7"]);
}

#[test]
fn a_repeated_begin_resumes_the_upload_on_the_new_connection() {
    let mut node = with_an_upload(3 * BLOCK);
    node.receives_payload(C, &block(5, 0), BLOCK);
    node.performed(2, DiskOutput::Written { contiguous: BLOCK });
    node.receives_payload(C, &block(5, BLOCK), BLOCK);
    // The client has reconnected.
    let again = PeerId(2);
    let granted = node.receives(again, &begin(5, 3 * BLOCK));
    assert_eq!(
        granted,
        ["to 2: grant 5 request 1005 contiguous 1048576 credit 3 flags 0"]
    );
    let acked = node.performed(
        3,
        DiskOutput::Written {
            contiguous: 2 * BLOCK,
        },
    );
    assert_eq!(acked, ["to 2: ack 5 contiguous 2097152 credit 4"]);
}

#[test]
fn a_begin_repeated_before_the_grant_is_refused_as_busy() {
    let mut node = a_storage_node(limits(), &[]);
    assert_eq!(node.receives(C, &begin(5, 7)).len(), 1);
    assert_eq!(
        node.receives(C, &begin(5, 7)),
        ["to 1: error busy request 1005 regarding 30"]
    );
    assert_eq!(
        node.receives_payload(C, &block(5, 0), 7),
        ["to 1: error busy request 5 regarding 32"]
    );
    assert_eq!(node.performed(1, DiskOutput::Begun).len(), 1);
}

#[test]
fn a_repeated_commit_is_performed_once() {
    let mut node = with_an_upload(0);
    let again = PeerId(2);
    assert_eq!(node.receives(C, &commit(5, 0)), ["#2 commit 1 length 0"]);
    let busy = node.receives(again, &commit(5, 0));
    assert_eq!(busy, ["to 2: error busy request 2005 regarding 34"]);
    let done = node.performed(2, DiskOutput::Committed(sealed(0)));
    assert_eq!(done, ["to 2: done 5 request 2005 length 0"]);
    // The receipt was lost. The file is stored, so the reply is the same.
    assert_eq!(node.receives(C, &commit(5, 0)), ["#3 commit 2 length 0"]);
    let busy = node.receives(again, &commit(5, 0));
    assert_eq!(busy, ["to 2: error busy request 2005 regarding 34"]);
    let done = node.performed(3, DiskOutput::Committed(sealed(0)));
    assert_eq!(done, ["to 2: done 5 request 2005 length 0"]);
}

#[test]
fn blocks_beyond_the_credit_are_refused() {
    let mut node = with_an_upload(100 * BLOCK);
    for number in 0..4 {
        assert_eq!(
            node.receives_payload(C, &block(5, number * BLOCK), BLOCK)
                .len(),
            1
        );
    }
    let refused = node.receives_payload(C, &block(5, 4 * BLOCK), BLOCK);
    assert_eq!(refused, ["to 1: error busy request 5 regarding 32"]);
}

#[test]
fn uploads_share_the_credit() {
    let mut node = with_an_upload(100 * BLOCK);
    node.receives(C, &begin(6, 100 * BLOCK));
    let granted = node.performed(2, DiskOutput::Begun);
    assert_eq!(
        granted,
        ["to 1: grant 6 request 1006 contiguous 0 credit 3 flags 0"]
    );
    let refused = node.receives(C, &begin(7, 1));
    assert_eq!(refused, ["to 1: error busy request 1007 regarding 30"]);
}

#[test]
fn two_clients_can_use_the_same_upload_number() {
    let mut node = with_an_upload(BLOCK);
    let mut other = begin(5, BLOCK);
    other[1] ^= 0xff;
    assert_eq!(
        node.receives(PeerId(2), &other),
        ["#2 begin 2 length Some(1048576)"]
    );
}

#[test]
fn blocks_and_commits_without_a_begin_are_refused() {
    let mut node = a_storage_node(limits(), &[]);
    let refused = node.receives_payload(C, &block(5, 0), 1);
    assert_eq!(
        refused,
        ["to 1: error upload_unknown request 5 regarding 32"]
    );
    node.receives(C, &commit(5, 1));
    assert_eq!(
        node.finished(1, disk_refuses(ErrorCode::UploadUnknown)),
        ["to 1: error upload_unknown request 2005 regarding 34"]
    );
}

#[test]
fn a_full_disk_ends_the_upload_with_an_error() {
    let mut node = a_storage_node(limits(), &[]);
    node.receives(C, &begin(5, BLOCK));
    assert_eq!(
        node.finished(1, disk_refuses(ErrorCode::DiskFull)),
        [
            "to 1: error disk_full request 1005 regarding 30",
            "#2 empty trash"
        ]
    );

    let mut node = with_an_upload(2 * BLOCK);
    node.receives_payload(C, &block(5, 0), BLOCK);
    node.receives_payload(C, &block(5, BLOCK), BLOCK);
    assert_eq!(
        node.finished(2, disk_refuses(ErrorCode::DiskFull)),
        ["to 1: error disk_full request 5 regarding 32"]
    );
    // The sender has already received an error, so the second error is not sent.
    assert_eq!(
        node.finished(3, disk_refuses(ErrorCode::UploadUnknown)),
        [""; 0]
    );
}

#[test]
fn blocks_of_an_aborted_upload_do_not_reduce_the_credit_of_the_next() {
    let mut node = with_an_upload(2 * BLOCK);
    node.receives_payload(C, &block(5, 0), BLOCK);
    node.receives_payload(C, &block(5, BLOCK), BLOCK);
    node.finished(2, disk_refuses(ErrorCode::DiskFull));
    assert_eq!(
        node.receives(C, &begin(5, 2 * BLOCK)),
        ["#4 begin 2 length Some(2097152)"]
    );
    node.finished(3, disk_refuses(ErrorCode::UploadUnknown));
    let granted = node.performed(4, DiskOutput::Begun);
    assert_eq!(
        granted,
        ["to 1: grant 5 request 1005 contiguous 0 credit 4 flags 0"]
    );
}

#[test]
fn a_wrong_hash_is_refused_at_the_commit() {
    let mut node = with_an_upload(1);
    node.receives_payload(C, &block(5, 0), 1);
    node.performed(2, DiskOutput::Written { contiguous: 1 });
    node.receives(C, &commit(5, 1));
    assert_eq!(
        node.finished(3, disk_refuses(ErrorCode::HashMismatch)),
        ["to 1: error hash_mismatch request 2005 regarding 34"]
    );
    assert_eq!(
        node.receives(C, &begin(5, 1)).len(),
        1,
        "the client can start again"
    );
}

#[test]
fn empty_blocks_large_blocks_and_large_files_are_refused() {
    let mut node = with_an_upload(3 * BLOCK);
    let refused = ["to 1: error invalid_request request 5 regarding 32"];
    assert_eq!(node.receives(C, &block(5, 0)), refused);
    for length in [0, BLOCK + 1] {
        assert_eq!(node.receives_payload(C, &block(5, 0), length), refused);
    }
    let refused = node.receives(C, &begin(6, 101 * BLOCK));
    assert_eq!(refused, ["to 1: error too_large request 1006 regarding 30"]);
}

#[test]
fn an_idle_upload_is_aborted() {
    let mut node = with_an_upload(3 * BLOCK);
    node.receives_payload(C, &block(5, 0), BLOCK);
    node.wait(Duration::from_secs(61));
    node.performed(2, DiskOutput::Written { contiguous: BLOCK });
    // An upload is not idle while a block waits for the disk.
    assert_eq!(node.wait(Duration::from_secs(59)), [""; 0]);
    let mut aborted = Vec::new();
    for _ in 0..2 {
        aborted.extend(node.wait_for_deadline());
    }
    assert_eq!(aborted, ["#3 abort 1"]);
    assert_eq!(node.performed(3, DiskOutput::Aborted), [""; 0]);
    let refused = node.receives_payload(C, &block(5, BLOCK), BLOCK);
    assert_eq!(
        refused,
        ["to 1: error upload_unknown request 5 regarding 32"]
    );
}

#[test]
fn a_restarted_sender_can_reuse_an_upload_number() {
    let mut node = with_an_upload(3 * BLOCK);
    node.receives_payload(C, &block(5, 0), BLOCK);
    let again = node.receives(PeerId(2), &begin(5, BLOCK));
    assert_eq!(again, ["#3 abort 1", "#4 begin 2 length Some(1048576)"]);
    assert_eq!(
        node.finished(2, disk_refuses(ErrorCode::UploadUnknown)),
        [""; 0]
    );
    node.performed(3, DiskOutput::Aborted);
    let busy = node.receives(C, &begin(5, 3 * BLOCK));
    assert_eq!(
        busy,
        ["to 1: error busy request 1005 regarding 30"],
        "the new upload has not begun yet"
    );
    let granted = node.performed(4, DiskOutput::Begun);
    assert_eq!(
        granted,
        ["to 2: grant 5 request 1005 contiguous 0 credit 4 flags 0"]
    );
}

#[test]
fn a_modified_replica_is_checked_before_an_upload_is_skipped() {
    let mut node = a_storage_node(limits(), &[]);
    node.receives(C, &begin(5, 7));
    let unchecked = || Err(DiskError::Unchecked(sealed(7).file));
    assert_eq!(node.finished(1, unchecked()), ["#2 check"]);

    assert_eq!(
        node.receives(PeerId(2), &begin(5, 7)),
        ["to 2: error busy request 1005 regarding 30"]
    );
    assert_eq!(
        node.receives_payload(C, &block(5, 0), 7),
        ["to 1: error busy request 5 regarding 32"]
    );
    assert_eq!(
        node.receives(C, &commit(5, 7)),
        ["to 1: error busy request 2005 regarding 34"]
    );

    assert_eq!(
        node.performed(2, DiskOutput::Checked { is_right: true }),
        ["#3 begin 1 length Some(7)"]
    );
    let granted = node.performed(3, DiskOutput::Exists { length: 7 });
    assert_eq!(
        granted,
        ["to 1: grant 5 request 1005 contiguous 7 credit 0 flags 1"]
    );

    // Before the commit, the file was modified again.
    assert_eq!(node.receives(C, &commit(5, 7)), ["#4 commit 2 length 7"]);
    let refused = node.finished(4, unchecked());
    assert_eq!(
        refused,
        [
            "#5 check",
            "to 1: error not_ready request 2005 regarding 34"
        ]
    );
    assert_eq!(
        node.performed(5, DiskOutput::Checked { is_right: true }),
        [""; 0],
        "the client repeats the commit"
    );
}

#[test]
fn a_client_can_request_a_check_of_the_stored_replica() {
    let mut node = a_storage_node(limits(), &[]);
    let begin = begin_with_flags(5, 7, true);
    assert_eq!(
        node.receives(C, &begin),
        ["#1 begin 1 length Some(7) checked"]
    );
    assert_eq!(
        node.finished(1, Err(DiskError::Unchecked(sealed(7).file))),
        ["#2 check"]
    );
    assert_eq!(
        node.performed(2, DiskOutput::Checked { is_right: true }),
        ["#3 begin 1 length Some(7)"]
    );
    let granted = node.performed(3, DiskOutput::Begun);
    assert_eq!(
        granted,
        ["to 1: grant 5 request 1005 contiguous 0 credit 4 flags 0"]
    );
}
