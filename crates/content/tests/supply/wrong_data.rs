//! Tests with sources that send wrong data. A wrong block is requested from another source and does
//! not affect other blocks. A read fails at once if every source's replica of the block is wrong.

use content::{BlockState, Fetching, NeededData, Outcome};
use wire::{Duration, ErrorCode};

use super::harness::{A, B, BLOCK, a_supply};

const S: fn(u64) -> Duration = Duration::from_secs;

#[test]
fn a_wrong_block_is_requested_from_another_holder() {
    let mut supply = a_supply().blocks(40).holders(&[A, B]).ready();
    assert_eq!(supply.reads(1, 1, 1), ["A: block 1"]);
    assert_eq!(supply.sends(A, 1), ["fill 1"]);
    assert_eq!(
        supply.done("fill 1", Outcome::Wrong),
        ["distrust A", "B: block 1"]
    );
    assert_eq!(
        supply.reads(2, 20, 1),
        ["B: block 20"],
        "other holders are preferred for the whole file"
    );
    assert_eq!(supply.sends(B, 1), ["fill 1"]);
    assert_eq!(supply.done("fill 1", Outcome::Right), ["answer 1"]);
    assert_eq!(
        supply.holders(&[A]),
        ["A: block 20"],
        "the first holder is still asked for other blocks"
    );
}

#[test]
fn a_block_that_all_holders_have_wrong_fails_at_once() {
    let mut supply = a_supply().blocks(4).holders(&[A, B]).ready();
    assert_eq!(supply.reads(1, 1, 1), ["A: block 1"]);
    supply.reads(2, 1, 1);
    supply.sends(A, 1);
    supply.done("fill 1", Outcome::Wrong);
    supply.sends(B, 1);
    assert_eq!(
        supply.done("fill 1", Outcome::Wrong),
        [
            "distrust B",
            "fail 1: Wrong from A and B",
            "fail 2: Wrong from A and B"
        ]
    );
    assert_eq!(
        supply.reads(3, 1, 1),
        ["fail 3: Wrong from A and B"],
        "it is not requested again yet"
    );
}

#[test]
fn a_block_that_one_holder_has_wrong_and_the_other_lacks_fails_at_once() {
    let mut supply = a_supply().blocks(4).holders(&[A, B]).ready();
    supply.reads(1, 1, 1);
    supply.sends(A, 1);
    assert_eq!(
        supply.done("fill 1", Outcome::Wrong),
        ["distrust A", "B: block 1"]
    );
    assert_eq!(
        supply.refuses(B, 1, ErrorCode::FileUnknown),
        ["fail 1: Wrong from A"]
    );
}

#[test]
fn a_wrong_block_is_retried_while_another_holder_does_not_answer() {
    let mut supply = a_supply().blocks(4).holders(&[A, B]).ready();
    supply.asks(1, NeededData::Whole, S(600));
    for block in 0..4 {
        supply.sends(A, block);
        let is_wrong = block == 2;
        supply.done(
            &format!("fill {block}"),
            if is_wrong {
                Outcome::Wrong
            } else {
                Outcome::Right
            },
        );
    }
    assert_eq!(supply.advance(S(2)), ["B: block 2"]);
    assert_eq!(
        supply.advance(S(2)),
        ["A: block 2"],
        "the exclusion has ended"
    );
    supply.sends(A, 2);
    assert_eq!(
        supply.done("fill 2", Outcome::Wrong),
        ["distrust A", "B: block 2"]
    );
    supply.sends(B, 2);
    assert_eq!(supply.done("fill 2", Outcome::Right), ["seal"]);
    assert_eq!(supply.done("seal", Outcome::Right), ["answer 1", "close"]);
}

#[test]
fn a_wrong_block_that_arrives_late_is_queued_only_once() {
    let mut supply = a_supply().blocks(4).holders(&[A, B]).ready();
    supply.reads(1, 1, 1);
    assert_eq!(supply.refuses(A, 1, ErrorCode::Busy), ["B: block 1"]);
    assert_eq!(supply.refuses(B, 1, ErrorCode::Busy), [] as [&str; 0]);
    assert_eq!(
        supply.sends(A, 1),
        ["fill 1"],
        "the response to the first request"
    );
    assert_eq!(supply.done("fill 1", Outcome::Wrong), ["distrust A"]);
    assert_eq!(supply.advance(Duration::from_millis(50)), ["B: block 1"]);
}

#[test]
fn all_other_blocks_of_a_file_with_a_wrong_block_can_be_read() {
    let mut supply = a_supply().blocks(10).ready();
    supply.asks(1, NeededData::Whole, S(600));
    for block in 0..10 {
        supply.sends(A, block);
        if block == 5 {
            assert_eq!(
                supply.done("fill 5", Outcome::Wrong),
                ["distrust A", "fail 1: Wrong from A"]
            );
        } else {
            assert_eq!(
                supply.done(&format!("fill {block}"), Outcome::Right),
                [] as [&str; 0]
            );
        }
    }
    assert_eq!(supply.reads(2, 0, 5), ["answer 2"]);
    assert_eq!(supply.reads(3, 6, 4), ["answer 3"]);
    assert_eq!(supply.reads(4, 4, 3), ["fail 4: Wrong from A"]);
    supply.advance(S(3));
    assert_eq!(
        supply.reads(5, 5, 1),
        ["A: block 5"],
        "it may have been repaired"
    );
    supply.sends(A, 5);
    assert_eq!(supply.done("fill 5", Outcome::Right), ["answer 5", "seal"]);
}

#[test]
fn a_damaged_file_does_not_delay_others() {
    let mut supply = a_supply().length(5).in_flight_max(1).build();
    supply.wants(Fetching::Whole);
    assert_eq!(supply.opened(&[BlockState::Absent], false), ["A: block 0"]);
    supply.sends(A, 0);
    // No ticket waits for the block, so it is not requested again.
    assert_eq!(supply.done("fill 0", Outcome::Wrong), ["distrust A"]);
    assert_eq!(supply.advance(S(60)), [] as [&str; 0]);
    supply.switch_file(1, 6);
    supply.wants(Fetching::Whole);
    assert_eq!(supply.opened(&[BlockState::Absent], false), ["A: block 0"]);
}

#[test]
fn a_request_for_the_length_ends_exclusions() {
    let mut supply = a_supply().blocks(40).ready();
    supply.reads(1, 7, 1);
    supply.sends(A, 7);
    assert_eq!(
        supply.done("fill 7", Outcome::Wrong),
        ["distrust A", "fail 1: Wrong from A"]
    );
    assert_eq!(supply.reads(2, 7, 1), ["fail 2: Wrong from A"]);
    // A new job asks for the length before it reads a large input.
    assert_eq!(supply.asks(3, NeededData::Length, S(600)), ["answer 3"]);
    assert_eq!(supply.reads(4, 7, 1), ["A: block 7"]);
}

#[test]
fn a_request_for_the_whole_file_ends_exclusions() {
    let mut supply = a_supply().length(5).build();
    supply.asks(1, NeededData::Whole, S(600));
    supply.opened(&[BlockState::Absent], false);
    supply.sends(A, 0);
    assert_eq!(
        supply.done("fill 0", Outcome::Wrong),
        ["distrust A", "fail 1: Wrong from A"]
    );
    assert_eq!(supply.reads(2, 0, 1), ["fail 2: Wrong from A"]);
    assert_eq!(supply.asks(3, NeededData::Whole, S(600)), ["A: block 0"]);
    supply.sends(A, 0);
    assert_eq!(
        supply.done("fill 0", Outcome::Wrong),
        ["distrust A", "fail 3: Wrong from A"]
    );
    supply.asks(4, NeededData::Whole, S(600));
    supply.sends(A, 0);
    assert_eq!(supply.done("fill 0", Outcome::Right), ["seal"]);
    assert_eq!(supply.done("seal", Outcome::Right), ["answer 4", "close"]);
}

#[test]
fn a_holder_with_several_wrong_files_is_only_asked_if_there_is_no_other() {
    let mut supply = a_supply().length(5).holders(&[A, B]).build();
    for number in 1..=4 {
        supply.switch_file(number, 5);
        supply.reads(number, 0, 1);
        assert_eq!(supply.opened(&[BlockState::Absent], false), ["A: block 0"]);
        supply.sends(A, 0);
        let rests = if number == 4 { &["rest A"][..] } else { &[] };
        let done = supply.done("fill 0", Outcome::Wrong);
        assert_eq!(done, [&["distrust A"], rests, &["B: block 0"]].concat());
    }

    supply.switch_file(5, 5);
    supply.reads(5, 0, 1);
    assert_eq!(supply.opened(&[BlockState::Absent], false), ["B: block 0"]);
    supply.sends(B, 0);
    supply.done("fill 0", Outcome::Right);

    supply.holders(&[A]);
    supply.switch_file(6, 5);
    supply.reads(6, 0, 1);
    assert_eq!(
        supply.opened(&[BlockState::Absent], false),
        ["A: block 0"],
        "there is no other holder"
    );
    supply.sends(A, 0);
    supply.done("fill 0", Outcome::Right);

    supply.holders(&[A, B]);
    supply.advance(S(15));
    supply.switch_file(7, 5);
    supply.reads(7, 0, 1);
    assert_eq!(supply.opened(&[BlockState::Absent], false), ["A: block 0"]);
}

#[test]
fn a_wrong_outline_fails_the_file_until_it_is_repaired() {
    let mut supply = a_supply().blocks(4).build();
    supply.reads(1, 1, 1);
    assert_eq!(
        supply.opened(&[BlockState::Absent; 4], false),
        ["A: outline 0"]
    );
    supply.sends_outline(A, 0);
    assert_eq!(
        supply.done("outline", Outcome::Wrong),
        ["distrust A", "fail 1: Wrong from A"]
    );
    assert_eq!(supply.reads(2, 1, 1), ["fail 2: Wrong from A"]);
    supply.advance(S(3));
    assert_eq!(supply.reads(3, 1, 1), ["A: outline 0"]);
    supply.sends_outline(A, 0);
    assert_eq!(supply.done("outline", Outcome::Right), ["A: block 1"]);
}

#[test]
fn a_holder_that_does_not_support_outlines_fails_at_once() {
    let mut supply = a_supply().blocks(4).build();
    supply.asks(1, NeededData::Whole, S(600));
    assert_eq!(
        supply.opened(&[BlockState::Absent; 4], false),
        ["A: outline 0"]
    );
    // The source ignores the request's `part` field and sends the file's content.
    assert_eq!(
        supply.sends_instead_of_outline(A),
        ["distrust A", "fail 1: Wrong from A"]
    );
}

#[test]
fn only_a_wrong_last_block_casts_doubt_on_a_reported_length() {
    let mut supply = a_supply().blocks(3).unknown_length().build();
    supply.asks(1, NeededData::Length, S(2));
    supply.reports_length(A, 3 * BLOCK - 1);
    supply.opened(&[BlockState::Absent; 3], false);
    supply.sends_outline(A, 0);
    assert_eq!(supply.done("outline", Outcome::Right), ["answer 1"]);
    supply.reads(2, 1, 1);
    supply.sends(A, 1);
    assert_eq!(
        supply.done("fill 1", Outcome::Wrong),
        ["distrust A", "fail 2: Wrong from A"]
    );
    assert_eq!(supply.reads(3, 0, 1), ["A: block 0"]);
    supply.reads(4, 2, 1);
    supply.sends(A, 2);
    assert_eq!(
        supply.done("fill 2", Outcome::Wrong),
        ["close", "fail 3: Wrong from A", "fail 4: Wrong from A"]
    );
}

#[test]
fn blocks_of_the_wrong_size_and_wrong_outlines_are_requested_from_another_holder() {
    let mut supply = a_supply().blocks(4).holders(&[A, B]).ready();
    supply.reads(1, 1, 1);
    assert_eq!(supply.sends_bytes(A, 1, 7), ["distrust A", "B: block 1"]);
    let mut supply = a_supply().blocks(4).holders(&[A, B]).build();
    supply.reads(1, 1, 1);
    supply.opened(&[BlockState::Absent; 4], false);
    supply.sends_outline(A, 0);
    assert_eq!(
        supply.done("outline", Outcome::Wrong),
        ["distrust A", "B: outline 0"]
    );
}

#[test]
fn a_wrong_reported_length_is_requested_again() {
    let mut supply = a_supply()
        .blocks(2)
        .unknown_length()
        .holders(&[A, B])
        .build();
    assert_eq!(supply.asks(1, NeededData::Length, S(2)), ["A: length"]);
    assert_eq!(supply.reports_length(A, 5), ["open"]);
    assert_eq!(supply.opened(&[BlockState::Absent], false), ["A: block 0"]);
    assert_eq!(supply.sends(A, 0), ["fill 0"]);
    assert_eq!(
        supply.done("fill 0", Outcome::Wrong),
        ["distrust A", "close", "B: length"]
    );
}
