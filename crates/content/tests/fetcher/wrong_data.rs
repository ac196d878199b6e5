//! Tests with sources that send wrong data. A wrong block is requested from another source and does
//! not affect other blocks. A read fails at once if every source's replica of the block is wrong.

use content::{BlockState, Fetching, NeededData, Outcome};
use wire::{Duration, ErrorCode};

use super::harness::{A, B, BLOCK, a_fetcher};

const S: fn(u64) -> Duration = Duration::from_secs;

#[test]
fn a_wrong_block_is_requested_from_another_replica() {
    let mut fetcher = a_fetcher().blocks(40).replicas(&[A, B]).ready();
    assert_eq!(fetcher.reads(1, 1, 1), ["A: block 1"]);
    assert_eq!(fetcher.sends(A, 1), ["fill 1"]);
    assert_eq!(
        fetcher.done("fill 1", Outcome::Wrong),
        ["distrust A", "B: block 1"]
    );
    assert_eq!(
        fetcher.reads(2, 20, 1),
        ["B: block 20"],
        "other holders are preferred for the whole file"
    );
    assert_eq!(fetcher.sends(B, 1), ["fill 1"]);
    assert_eq!(fetcher.done("fill 1", Outcome::Right), ["answer 1"]);
    assert_eq!(
        fetcher.replicas(&[A]),
        ["A: block 20"],
        "the first holder is still asked for other blocks"
    );
}

#[test]
fn a_block_that_all_replicas_have_wrong_fails_at_once() {
    let mut fetcher = a_fetcher().blocks(4).replicas(&[A, B]).ready();
    assert_eq!(fetcher.reads(1, 1, 1), ["A: block 1"]);
    fetcher.reads(2, 1, 1);
    fetcher.sends(A, 1);
    fetcher.done("fill 1", Outcome::Wrong);
    fetcher.sends(B, 1);
    assert_eq!(
        fetcher.done("fill 1", Outcome::Wrong),
        [
            "distrust B",
            "fail 1: Wrong from A and B",
            "fail 2: Wrong from A and B"
        ]
    );
    assert_eq!(
        fetcher.reads(3, 1, 1),
        ["fail 3: Wrong from A and B"],
        "it is not requested again yet"
    );
}

#[test]
fn a_block_that_one_replica_has_wrong_and_the_other_lacks_fails_at_once() {
    let mut fetcher = a_fetcher().blocks(4).replicas(&[A, B]).ready();
    fetcher.reads(1, 1, 1);
    fetcher.sends(A, 1);
    assert_eq!(
        fetcher.done("fill 1", Outcome::Wrong),
        ["distrust A", "B: block 1"]
    );
    assert_eq!(
        fetcher.refuses(B, 1, ErrorCode::FileUnknown),
        ["fail 1: Wrong from A"]
    );
}

#[test]
fn a_wrong_block_is_retried_while_another_replica_does_not_answer() {
    let mut fetcher = a_fetcher().blocks(4).replicas(&[A, B]).ready();
    fetcher.asks(1, NeededData::Whole, S(600));
    for block in 0..4 {
        fetcher.sends(A, block);
        let is_wrong = block == 2;
        fetcher.done(
            &format!("fill {block}"),
            if is_wrong {
                Outcome::Wrong
            } else {
                Outcome::Right
            },
        );
    }
    assert_eq!(fetcher.advance(S(2)), ["B: block 2"]);
    assert_eq!(
        fetcher.advance(S(2)),
        ["A: block 2"],
        "the exclusion has ended"
    );
    fetcher.sends(A, 2);
    assert_eq!(
        fetcher.done("fill 2", Outcome::Wrong),
        ["distrust A", "B: block 2"]
    );
    fetcher.sends(B, 2);
    assert_eq!(fetcher.done("fill 2", Outcome::Right), ["seal"]);
    assert_eq!(fetcher.done("seal", Outcome::Right), ["answer 1", "close"]);
}

#[test]
fn a_wrong_block_that_arrives_late_is_queued_only_once() {
    let mut fetcher = a_fetcher().blocks(4).replicas(&[A, B]).ready();
    fetcher.reads(1, 1, 1);
    assert_eq!(fetcher.refuses(A, 1, ErrorCode::Busy), ["B: block 1"]);
    assert_eq!(fetcher.refuses(B, 1, ErrorCode::Busy), [] as [&str; 0]);
    assert_eq!(
        fetcher.sends(A, 1),
        ["fill 1"],
        "the response to the first request"
    );
    assert_eq!(fetcher.done("fill 1", Outcome::Wrong), ["distrust A"]);
    assert_eq!(fetcher.advance(Duration::from_millis(50)), ["B: block 1"]);
}

#[test]
fn all_other_blocks_of_a_file_with_a_wrong_block_can_be_read() {
    let mut fetcher = a_fetcher().blocks(10).ready();
    fetcher.asks(1, NeededData::Whole, S(600));
    for block in 0..10 {
        fetcher.sends(A, block);
        if block == 5 {
            assert_eq!(
                fetcher.done("fill 5", Outcome::Wrong),
                ["distrust A", "fail 1: Wrong from A"]
            );
        } else {
            assert_eq!(
                fetcher.done(&format!("fill {block}"), Outcome::Right),
                [] as [&str; 0]
            );
        }
    }
    assert_eq!(fetcher.reads(2, 0, 5), ["answer 2"]);
    assert_eq!(fetcher.reads(3, 6, 4), ["answer 3"]);
    assert_eq!(fetcher.reads(4, 4, 3), ["fail 4: Wrong from A"]);
    fetcher.advance(S(3));
    assert_eq!(
        fetcher.reads(5, 5, 1),
        ["A: block 5"],
        "it may have been repaired"
    );
    fetcher.sends(A, 5);
    assert_eq!(fetcher.done("fill 5", Outcome::Right), ["answer 5", "seal"]);
}

#[test]
fn a_damaged_file_does_not_delay_others() {
    let mut fetcher = a_fetcher().length(5).in_flight_max(1).build();
    fetcher.wants(Fetching::Whole);
    assert_eq!(fetcher.opened(&[BlockState::Absent], false), ["A: block 0"]);
    fetcher.sends(A, 0);
    // No ticket waits for the block, so it is not requested again.
    assert_eq!(fetcher.done("fill 0", Outcome::Wrong), ["distrust A"]);
    assert_eq!(fetcher.advance(S(60)), [] as [&str; 0]);
    fetcher.switch_file(1, 6);
    fetcher.wants(Fetching::Whole);
    assert_eq!(fetcher.opened(&[BlockState::Absent], false), ["A: block 0"]);
}

#[test]
fn a_request_for_the_length_ends_exclusions() {
    let mut fetcher = a_fetcher().blocks(40).ready();
    fetcher.reads(1, 7, 1);
    fetcher.sends(A, 7);
    assert_eq!(
        fetcher.done("fill 7", Outcome::Wrong),
        ["distrust A", "fail 1: Wrong from A"]
    );
    assert_eq!(fetcher.reads(2, 7, 1), ["fail 2: Wrong from A"]);
    // A new job asks for the length before it reads a large input.
    assert_eq!(fetcher.asks(3, NeededData::Length, S(600)), ["answer 3"]);
    assert_eq!(fetcher.reads(4, 7, 1), ["A: block 7"]);
}

#[test]
fn a_request_for_the_whole_file_ends_exclusions() {
    let mut fetcher = a_fetcher().length(5).build();
    fetcher.asks(1, NeededData::Whole, S(600));
    fetcher.opened(&[BlockState::Absent], false);
    fetcher.sends(A, 0);
    assert_eq!(
        fetcher.done("fill 0", Outcome::Wrong),
        ["distrust A", "fail 1: Wrong from A"]
    );
    assert_eq!(fetcher.reads(2, 0, 1), ["fail 2: Wrong from A"]);
    assert_eq!(fetcher.asks(3, NeededData::Whole, S(600)), ["A: block 0"]);
    fetcher.sends(A, 0);
    assert_eq!(
        fetcher.done("fill 0", Outcome::Wrong),
        ["distrust A", "fail 3: Wrong from A"]
    );
    fetcher.asks(4, NeededData::Whole, S(600));
    fetcher.sends(A, 0);
    assert_eq!(fetcher.done("fill 0", Outcome::Right), ["seal"]);
    assert_eq!(fetcher.done("seal", Outcome::Right), ["answer 4", "close"]);
}

#[test]
fn a_replica_with_several_wrong_files_is_only_asked_if_there_is_no_other() {
    let mut fetcher = a_fetcher().length(5).replicas(&[A, B]).build();
    for number in 1..=4 {
        fetcher.switch_file(number, 5);
        fetcher.reads(number, 0, 1);
        assert_eq!(fetcher.opened(&[BlockState::Absent], false), ["A: block 0"]);
        fetcher.sends(A, 0);
        let rests = if number == 4 { &["rest A"][..] } else { &[] };
        let done = fetcher.done("fill 0", Outcome::Wrong);
        assert_eq!(done, [&["distrust A"], rests, &["B: block 0"]].concat());
    }

    fetcher.switch_file(5, 5);
    fetcher.reads(5, 0, 1);
    assert_eq!(fetcher.opened(&[BlockState::Absent], false), ["B: block 0"]);
    fetcher.sends(B, 0);
    fetcher.done("fill 0", Outcome::Right);

    fetcher.replicas(&[A]);
    fetcher.switch_file(6, 5);
    fetcher.reads(6, 0, 1);
    assert_eq!(
        fetcher.opened(&[BlockState::Absent], false),
        ["A: block 0"],
        "there is no other holder"
    );
    fetcher.sends(A, 0);
    fetcher.done("fill 0", Outcome::Right);

    fetcher.replicas(&[A, B]);
    fetcher.advance(S(15));
    fetcher.switch_file(7, 5);
    fetcher.reads(7, 0, 1);
    assert_eq!(fetcher.opened(&[BlockState::Absent], false), ["A: block 0"]);
}

#[test]
fn a_wrong_outline_fails_the_file_until_it_is_repaired() {
    let mut fetcher = a_fetcher().blocks(4).build();
    fetcher.reads(1, 1, 1);
    assert_eq!(
        fetcher.opened(&[BlockState::Absent; 4], false),
        ["A: outline 0"]
    );
    fetcher.sends_outline(A, 0);
    assert_eq!(
        fetcher.done("outline", Outcome::Wrong),
        ["distrust A", "fail 1: Wrong from A"]
    );
    assert_eq!(fetcher.reads(2, 1, 1), ["fail 2: Wrong from A"]);
    fetcher.advance(S(3));
    assert_eq!(fetcher.reads(3, 1, 1), ["A: outline 0"]);
    fetcher.sends_outline(A, 0);
    assert_eq!(fetcher.done("outline", Outcome::Right), ["A: block 1"]);
}

#[test]
fn a_replica_that_does_not_support_outlines_fails_at_once() {
    let mut fetcher = a_fetcher().blocks(4).build();
    fetcher.asks(1, NeededData::Whole, S(600));
    assert_eq!(
        fetcher.opened(&[BlockState::Absent; 4], false),
        ["A: outline 0"]
    );
    // The source ignores the request's `part` field and sends the file's content.
    assert_eq!(
        fetcher.sends_instead_of_outline(A),
        ["distrust A", "fail 1: Wrong from A"]
    );
}

#[test]
fn only_a_wrong_last_block_casts_doubt_on_a_reported_length() {
    let mut fetcher = a_fetcher().blocks(3).unknown_length().build();
    fetcher.asks(1, NeededData::Length, S(2));
    fetcher.reports_length(A, 3 * BLOCK - 1);
    fetcher.opened(&[BlockState::Absent; 3], false);
    fetcher.sends_outline(A, 0);
    assert_eq!(fetcher.done("outline", Outcome::Right), ["answer 1"]);
    fetcher.reads(2, 1, 1);
    fetcher.sends(A, 1);
    assert_eq!(
        fetcher.done("fill 1", Outcome::Wrong),
        ["distrust A", "fail 2: Wrong from A"]
    );
    assert_eq!(fetcher.reads(3, 0, 1), ["A: block 0"]);
    fetcher.reads(4, 2, 1);
    fetcher.sends(A, 2);
    assert_eq!(
        fetcher.done("fill 2", Outcome::Wrong),
        ["close", "fail 3: Wrong from A", "fail 4: Wrong from A"]
    );
}

#[test]
fn blocks_of_the_wrong_size_and_wrong_outlines_are_requested_from_another_replica() {
    let mut fetcher = a_fetcher().blocks(4).replicas(&[A, B]).ready();
    fetcher.reads(1, 1, 1);
    assert_eq!(fetcher.sends_bytes(A, 1, 7), ["distrust A", "B: block 1"]);
    let mut fetcher = a_fetcher().blocks(4).replicas(&[A, B]).build();
    fetcher.reads(1, 1, 1);
    fetcher.opened(&[BlockState::Absent; 4], false);
    fetcher.sends_outline(A, 0);
    assert_eq!(
        fetcher.done("outline", Outcome::Wrong),
        ["distrust A", "B: outline 0"]
    );
}

#[test]
fn a_wrong_reported_length_is_requested_again() {
    let mut fetcher = a_fetcher()
        .blocks(2)
        .unknown_length()
        .replicas(&[A, B])
        .build();
    assert_eq!(fetcher.asks(1, NeededData::Length, S(2)), ["A: length"]);
    assert_eq!(fetcher.reports_length(A, 5), ["open"]);
    assert_eq!(fetcher.opened(&[BlockState::Absent], false), ["A: block 0"]);
    assert_eq!(fetcher.sends(A, 0), ["fill 0"]);
    assert_eq!(
        fetcher.done("fill 0", Outcome::Wrong),
        ["distrust A", "close", "B: length"]
    );
}
