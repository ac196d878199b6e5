//! Requests for whole files, ranges and outlines, and `have` requests, which ask which files are
//! stored.

use content::hash_bytes;
use storage::{DiskError, DiskOutput};
use wire::limit::WHOLE_FILE_SIZE_MAX;
use wire::{ErrorCode, FileId, FilePart, FileRequest, FixedPart, PeerId};

use crate::scenario::*;

fn file() -> FileId {
    FileId::of(hash_bytes(b"a file"))
}

fn ranged(request: u64, offset: u64, length: u64) -> Vec<u8> {
    let fixed = FileRequest {
        file_uuid: file(),
        offset,
        length,
        request,
        ..FileRequest::DEFAULT
    };
    fixed.frame(CLIENT, &[])
}

fn bare() -> Vec<u8> {
    let frame = FileRequest {
        file_uuid: file(),
        ..FileRequest::DEFAULT
    }
    .seed_frame(CLIENT, &[]);
    assert_eq!(frame.len(), 41);
    frame
}

#[test]
fn a_request_in_the_original_format_gets_the_short_response_and_the_whole_file() {
    let limits = storage::StorageLimits {
        read_bytes_max: WHOLE_FILE_SIZE_MAX,
        ..limits()
    };
    let mut node = a_storage_node(limits, &[]);
    assert_eq!(node.receives(C, &bare()), ["#1 read Whole"]);
    let answered = node.performed(
        1,
        DiskOutput::Read {
            file_length: 17,
            plain_length: 0,
        },
    );
    assert_eq!(
        answered,
        ["to 1: response of 49 request 0 offset 0 file_length 17 with content"]
    );
}

#[test]
fn a_request_for_a_range_gets_the_range_and_the_request_number() {
    let mut node = a_storage_node(limits(), &[]);
    let ordered = node.receives(C, &ranged(77, 5, 10));
    assert_eq!(ordered, ["#1 read Part { offset: 5, length: 10 }"]);
    let answered = node.performed(
        1,
        DiskOutput::Read {
            file_length: 17,
            plain_length: 0,
        },
    );
    assert_eq!(
        answered,
        ["to 1: response of 77 request 77 offset 5 file_length 17 with content"]
    );
}

#[test]
fn an_outline_can_be_requested_and_is_marked_in_the_response() {
    let mut node = a_storage_node(limits(), &[]);
    let mut fixed = FileRequest {
        request: 77,
        part: FilePart::Outline as u32,
        ..FileRequest::DEFAULT
    };
    fixed.length = 64;
    let ordered = node.receives(C, &fixed.frame(CLIENT, &[]));
    assert_eq!(ordered, ["#1 read Outline { offset: 0, length: 64 }"]);
    let answered = node.performed(
        1,
        DiskOutput::Read {
            file_length: 17,
            plain_length: 0,
        },
    );
    assert_eq!(
        answered,
        ["to 1: response of 77 outline request 77 offset 0 file_length 17 with content"]
    );
    fixed.part = 3;
    assert_eq!(
        node.receives(C, &fixed.frame(CLIENT, &[])),
        ["#2 read Unknown { part: 3 }"]
    );
}

#[test]
fn a_failed_read_is_answered_with_an_error() {
    let mut node = a_storage_node(limits(), &[]);
    node.receives(C, &ranged(77, 5, 10));
    assert_eq!(
        node.finished(1, disk_refuses(ErrorCode::FileUnknown)),
        ["to 1: error file_unknown request 77 regarding 3"]
    );
}

#[test]
fn reads_are_limited_for_each_peer_and_in_total() {
    let mut node = a_storage_node(limits(), &[]);
    for request in 0..2 {
        assert_eq!(node.receives(C, &ranged(request, 0, BLOCK)).len(), 1);
    }
    let busy = |peer| format!("to {peer}: error busy request 9 regarding 3");
    assert_eq!(
        node.receives(C, &ranged(9, 0, 1)),
        [busy(1)],
        "two reads for each peer"
    );
    assert_eq!(node.receives(PeerId(2), &ranged(8, 0, BLOCK)).len(), 1);
    assert_eq!(
        node.receives(PeerId(2), &ranged(9, 0, 1)),
        [busy(2)],
        "three blocks in total"
    );
    node.performed(
        1,
        DiskOutput::Read {
            file_length: BLOCK,
            plain_length: 0,
        },
    );
    assert_eq!(node.receives(C, &ranged(9, 0, 1)).len(), 1);
}

#[test]
fn a_have_request_is_answered_with_one_bit_per_file() {
    let mut node = a_storage_node(limits(), &[]);
    assert_eq!(
        node.receives(C, &have(3, 2, &[file(), FileId::NIL])),
        ["#1 have 2"]
    );
    let answered = node.performed(
        1,
        DiskOutput::Had {
            bits: vec![0b01],
            damaged: Vec::new(),
        },
    );
    assert_eq!(answered, ["to 1: had request 3 [1]"]);
    let malformed = node.receives(C, &have(3, 3, &[file()]));
    assert_eq!(malformed, ["to 1: error malformed request 3 regarding 36"]);
}

#[test]
fn unexpected_messages_are_refused_and_errors_are_not_answered() {
    let mut node = a_storage_node(limits(), &[]);
    let submit = wire::SubmitJob::DEFAULT.frame(CLIENT, &[]);
    let refused = node.receives(C, &submit);
    assert_eq!(refused, ["to 1: error not_allowed request 0 regarding 20"]);
    let refused = node.receives(C, &[0; 25]);
    assert_eq!(refused, ["to 1: error unknown_type request 0 regarding 0"]);
    let refused = node.receives(C, b"garbage");
    assert_eq!(refused, ["to 1: error malformed request 0 regarding 0"]);
    let error = wire::error_frame(
        CLIENT,
        ErrorCode::Malformed,
        None,
        0,
        wire::JobId::NIL,
        "malformed",
    );
    assert_eq!(node.receives(C, &error), [""; 0]);
}

#[test]
fn a_modified_file_is_checked_once_before_it_is_served() {
    let mut node = a_storage_node(limits(), &[]);
    let unchecked = |file| Err(DiskError::Unchecked(file));

    node.receives(C, &ranged(1, 0, 10));
    node.receives(C, &ranged(2, 10, 10));
    let refused = node.finished(1, unchecked(file()));
    assert_eq!(
        refused,
        ["#3 check", "to 1: error not_ready request 1 regarding 3"]
    );
    assert_eq!(
        node.finished(2, unchecked(file())),
        ["to 1: error not_ready request 2 regarding 3"]
    );

    // Only one check runs at a time, so none starts for the other file until its request is
    // repeated.
    node.receives(C, &ranged(3, 0, 10));
    let other = FileId::of(hash_bytes(b"another"));
    assert_eq!(
        node.finished(4, unchecked(other)),
        ["to 1: error not_ready request 3 regarding 3"]
    );

    assert_eq!(
        node.performed(3, DiskOutput::Checked { is_right: true }),
        [""; 0]
    );
    node.receives(C, &ranged(4, 0, 10));
    let refused = node.finished(5, unchecked(other));
    assert_eq!(
        refused,
        ["#6 check", "to 1: error not_ready request 4 regarding 3"]
    );
}
