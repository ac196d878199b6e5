//! Tests of an upload: what it sends, and how it handles responses and timeouts.

use content::{Put, PutAction, PutContent, PutError, hash_bytes};
use wire::limit::BLOCK_SIZE;
use wire::record::Receipt;
use wire::{
    Duration, ErrorCode, FileClass, FixedPart, Instant, JobId, Kind, Message, NodeId, PutAck,
    PutDone, PutGrant, ToClient, Writer,
};

const BLOCK: u64 = BLOCK_SIZE as u64;
const ME: NodeId = NodeId([1; 16]);
const THEM: NodeId = NodeId([2; 16]);
const UPLOAD: u64 = 77;

fn content(length: u64) -> PutContent {
    PutContent {
        hash: hash_bytes(b"any content"),
        length,
        class: FileClass::Result,
        is_checked: false,
        is_replica: false,
    }
}

fn a_put(length: u64) -> Put {
    Put::new(ME, UPLOAD, content(length))
}

/// Returns the sent messages as short texts.
fn sent(put: &mut Put, now: Instant) -> Vec<String> {
    let words = |action| match action {
        PutAction::Send { frame } => match Message::decode(&frame).expect("valid") {
            Message::PutBegin(..) => "begin".to_owned(),
            Message::PutCommit(..) => "commit".to_owned(),
            other => panic!("{other:?}"),
        },
        PutAction::SendBlock { offset, length, .. } => format!("{}+{length}", offset / BLOCK),
    };
    put.actions(now).into_iter().map(words).collect()
}

fn block(number: u64) -> String {
    format!("{number}+{BLOCK}")
}

fn grant(put: &mut Put, contiguous: u64, credit: u32, exists: bool, now: Instant) {
    let fixed = PutGrant {
        request: UPLOAD,
        upload: UPLOAD,
        contiguous,
        credit,
        exists,
        ..PutGrant::DEFAULT
    };
    let frame = fixed.frame(THEM, &[]);
    put.receive(&ToClient::decode(&frame).expect("valid"), now)
        .expect("valid");
}

fn ack(put: &mut Put, contiguous: u64, credit: u32, now: Instant) {
    let fixed = PutAck {
        upload: UPLOAD,
        contiguous,
        credit,
        ..PutAck::DEFAULT
    };
    let frame = fixed.frame(THEM, &[]);
    put.receive(&ToClient::decode(&frame).expect("valid"), now)
        .expect("valid");
}

fn done(put: &mut Put, length: u64) -> Result<(), PutError> {
    let hash = content(length).hash;
    let fixed = PutDone {
        request: UPLOAD,
        upload: UPLOAD,
        file_length: length,
        hash,
        ..PutDone::DEFAULT
    };
    let mut body = Writer::new();
    body.plain(&Receipt {
        node: THEM,
        mac: [9; 32],
    });
    let frame = fixed.frame(THEM, &body.bytes);
    put.receive(&ToClient::decode(&frame).expect("valid"), Instant(0))
}

fn refuse(put: &mut Put, kind: Kind, code: ErrorCode, now: Instant) -> Result<(), PutError> {
    let frame = wire::error_frame(THEM, code, Some(kind), UPLOAD, JobId::NIL, "no");
    put.receive(&ToClient::decode(&frame).expect("valid"), now)
}

#[test]
fn blocks_are_sent_within_the_credit_and_committed_after_the_last_ack() {
    let now = Instant(0);
    let mut put = a_put(3 * BLOCK + 5);
    assert_eq!(sent(&mut put, now), ["begin"]);
    assert_eq!(sent(&mut put, now), [""; 0]);
    grant(&mut put, 0, 2, false, now);
    assert_eq!(sent(&mut put, now), [block(0), block(1)]);
    assert_eq!(sent(&mut put, now), [""; 0]);
    ack(&mut put, BLOCK, 2, now);
    assert_eq!(sent(&mut put, now), [block(2)]);
    ack(&mut put, 3 * BLOCK, 2, now);
    assert_eq!(sent(&mut put, now), ["3+5"]);
    ack(&mut put, 3 * BLOCK + 5, 2, now);
    assert_eq!(sent(&mut put, now), ["commit"]);
    assert_eq!(put.receipts(), None);
    done(&mut put, 3 * BLOCK + 5).expect("valid");
    assert_eq!(
        put.receipts(),
        Some(
            &[Receipt {
                node: THEM,
                mac: [9; 32]
            }][..]
        )
    );
    assert_eq!((sent(&mut put, now), put.next_deadline()), (vec![], None));
}

#[test]
fn an_empty_file_is_committed_at_once() {
    let now = Instant(0);
    let mut put = a_put(0);
    assert_eq!(sent(&mut put, now), ["begin"]);
    grant(&mut put, 0, 16, false, now);
    assert_eq!(sent(&mut put, now), ["commit"]);
}

#[test]
fn an_existing_file_is_not_sent() {
    let now = Instant(0);
    let mut put = a_put(100 * BLOCK);
    assert_eq!(sent(&mut put, now), ["begin"]);
    grant(&mut put, 0, 16, true, now);
    assert_eq!(sent(&mut put, now), ["commit"]);
}

#[test]
fn an_upload_resumes_after_a_timeout() {
    let mut now = Instant(0);
    let mut put = a_put(4 * BLOCK);
    assert_eq!(sent(&mut put, now), ["begin"]);
    now = put.next_deadline().expect("a deadline is set");
    assert_eq!(sent(&mut put, now), ["begin"]);
    grant(&mut put, 0, 2, false, now);
    assert_eq!(sent(&mut put, now), [block(0), block(1)]);
    now = put.next_deadline().expect("a deadline is set");
    assert_eq!(sent(&mut put, now), ["begin"]);
    // One block arrived, but its ack was lost.
    grant(&mut put, BLOCK, 2, false, now);
    assert_eq!(sent(&mut put, now), [block(1), block(2)]);
    ack(&mut put, 3 * BLOCK, 2, now);
    assert_eq!(sent(&mut put, now), [block(3)]);
    ack(&mut put, 4 * BLOCK, 2, now);
    assert_eq!(sent(&mut put, now), ["commit"]);
    now = put.next_deadline().expect("a deadline is set");
    assert_eq!(sent(&mut put, now), ["commit"], "the receipt was lost");
}

#[test]
fn an_upload_starts_over_after_the_receiver_restarts() {
    let now = Instant(0);
    let mut put = a_put(3 * BLOCK);
    sent(&mut put, now);
    grant(&mut put, 0, 3, false, now);
    assert_eq!(sent(&mut put, now).len(), 3);
    ack(&mut put, BLOCK, 3, now);
    for _ in 0..2 {
        refuse(&mut put, Kind::PutBlock, ErrorCode::UploadUnknown, now).expect("not fatal");
    }
    assert_eq!(sent(&mut put, now), ["begin"]);
    assert_eq!(
        sent(&mut put, now),
        [""; 0],
        "one restart for all refused blocks"
    );
    grant(&mut put, 0, 3, false, now);
    assert_eq!(sent(&mut put, now), [block(0), block(1), block(2)]);
}

#[test]
fn an_upload_starts_over_once_if_the_receiver_restarted_before_the_commit() {
    let now = Instant(0);
    let mut put = a_put(2 * BLOCK);
    sent(&mut put, now);
    // The receiver restarts after this grant, and loses the upload.
    grant(&mut put, 2 * BLOCK, 2, false, now);
    assert_eq!(sent(&mut put, now), ["commit"]);
    refuse(&mut put, Kind::PutCommit, ErrorCode::HashMismatch, now).expect("not fatal");
    assert_eq!(sent(&mut put, now), ["begin"]);
    refuse(&mut put, Kind::PutCommit, ErrorCode::HashMismatch, now).expect("not fatal");
    grant(&mut put, 0, 2, false, now);
    assert_eq!(
        (put.held(), sent(&mut put, now)),
        (0, vec![block(0), block(1)])
    );
    ack(&mut put, 2 * BLOCK, 2, now);
    assert_eq!(sent(&mut put, now), ["commit"]);
    // This time the whole file was sent, so a hash mismatch means that the sender's content is
    // wrong.
    let refused = PutError::Refused {
        code: ErrorCode::HashMismatch,
        detail: "no".into(),
    };
    assert_eq!(
        refuse(&mut put, Kind::PutCommit, ErrorCode::HashMismatch, now),
        Err(refused)
    );
}

#[test]
fn an_upload_starts_over_if_a_late_commit_ends_it() {
    let now = Instant(0);
    let mut put = a_put(2 * BLOCK);
    sent(&mut put, now);
    grant(&mut put, 2 * BLOCK, 2, false, now);
    assert_eq!(sent(&mut put, now), ["commit"]);
    refuse(&mut put, Kind::PutCommit, ErrorCode::UploadUnknown, now).expect("not fatal");
    assert_eq!(sent(&mut put, now), ["begin"]);
    grant(&mut put, 0, 2, false, now);
    assert_eq!(sent(&mut put, now).len(), 2);
    // A late response to a resent copy of the first commit.
    refuse(&mut put, Kind::PutCommit, ErrorCode::HashMismatch, now).expect("not fatal");
    assert_eq!(sent(&mut put, now), ["begin"]);
    grant(&mut put, 0, 2, false, now);
    assert_eq!(sent(&mut put, now), [block(0), block(1)]);
}

#[test]
fn a_busy_receiver_is_asked_again_after_a_pause() {
    let now = Instant(0);
    let mut put = a_put(1);
    // Only the first `put_begin` has the file attached.
    assert_eq!(sent(&mut put, now), ["0+1"]);
    refuse(&mut put, Kind::PutBegin, ErrorCode::Busy, now).expect("not fatal");
    assert_eq!(sent(&mut put, now), [""; 0]);
    assert_eq!(put.next_deadline(), Some(now + Duration::from_millis(50)));
    assert_eq!(sent(&mut put, now + Duration::from_millis(50)), ["begin"]);
}

#[test]
fn a_permanent_refusal_fails_with_the_receivers_message() {
    let now = Instant(0);
    for code in [
        ErrorCode::DiskFull,
        ErrorCode::HashMismatch,
        ErrorCode::ExistsDifferent,
    ] {
        let mut put = a_put(1);
        sent(&mut put, now);
        let refused = PutError::Refused {
            code,
            detail: "no".into(),
        };
        assert_eq!(refuse(&mut put, Kind::PutBegin, code, now), Err(refused));
    }
    let mut put = a_put(1);
    assert_eq!(
        refuse(&mut put, Kind::FileRequest, ErrorCode::DiskFull, now),
        Ok(()),
        "not about an upload"
    );
    assert!(
        matches!(done(&mut put, 2), Err(PutError::Protocol { .. })),
        "a receipt for another file"
    );
}

#[test]
fn without_credit_nothing_is_sent() {
    let now = Instant(0);
    let mut put = a_put(BLOCK);
    sent(&mut put, now);
    grant(&mut put, 0, 0, false, now);
    assert_eq!(sent(&mut put, now), [""; 0]);
    ack(&mut put, 0, 1, now);
    assert_eq!(sent(&mut put, now), [block(0)]);
}

#[test]
fn responses_without_new_bytes_do_not_count_as_progress() {
    let at = |ms| Instant(0) + Duration::from_millis(ms);
    let mut put = a_put(3 * BLOCK);
    sent(&mut put, at(0));
    grant(&mut put, 0, 2, false, at(1));
    sent(&mut put, at(1));
    assert_eq!(put.progressed_at(), None);
    ack(&mut put, BLOCK, 2, at(2));
    assert_eq!(put.progressed_at(), Some(at(2)));
    sent(&mut put, at(5_000));
    grant(&mut put, BLOCK, 2, false, at(5_001));
    assert_eq!(put.progressed_at(), Some(at(2)), "no new bytes");
    ack(&mut put, 3 * BLOCK, 2, at(5_002));
    assert_eq!(put.progressed_at(), Some(at(5_002)));
}

#[test]
fn a_busy_response_to_a_commit_counts_as_progress() {
    let at = |ms| Instant(0) + Duration::from_millis(ms);
    let mut put = a_put(BLOCK);
    sent(&mut put, at(0));
    grant(&mut put, BLOCK, 2, false, at(1));
    assert_eq!(sent(&mut put, at(1)), ["commit"]);
    for repetition in 1..60 {
        assert_eq!(sent(&mut put, at(1 + repetition * 2_000)), ["commit"]);
        refuse(
            &mut put,
            Kind::PutCommit,
            ErrorCode::Busy,
            at(1 + repetition * 2_000),
        )
        .expect("not fatal");
        assert_eq!(put.progressed_at(), Some(at(1 + repetition * 2_000)));
        assert_eq!(sent(&mut put, at(2 + repetition * 2_000)), [""; 0]);
    }
    done(&mut put, BLOCK).expect("valid");
}

#[test]
fn unlimited_credit_is_cut_to_a_window() {
    let now = Instant(0);
    let mut put = a_put(1_000 * BLOCK);
    sent(&mut put, now);
    grant(&mut put, 0, u32::MAX, false, now);
    assert_eq!(sent(&mut put, now).len(), 64);
    ack(&mut put, 2 * BLOCK, u32::MAX, now);
    assert_eq!(sent(&mut put, now), [block(64), block(65)]);
}
