//! Tests of `Supply`, which fetches files into a cache: which blocks it requests from which source
//! (a node that has the file), and when tickets (requests for data) are answered or fail.

mod harness;
mod random;
mod spreading;
mod wrong_data;

use content::{BlockState, Fetching, NeededData, Outcome};
use harness::{A, B, a_supply};
use wire::{Duration, ErrorCode};

const S: fn(u64) -> Duration = Duration::from_secs;

#[test]
fn the_outline_is_fetched_before_the_requested_block() {
    let mut supply = a_supply().blocks(3).build();
    assert_eq!(supply.reads(1, 2, 1), ["open"]);
    assert_eq!(
        supply.opened(&[BlockState::Absent; 3], false),
        ["A: outline 0"]
    );
    assert_eq!(supply.sends_outline(A, 0), ["append 0", "outline"]);
    assert_eq!(supply.done("outline", Outcome::Right), ["A: block 2"]);
    assert_eq!(supply.sends(A, 2), ["fill 2"]);
    assert_eq!(supply.done("fill 2", Outcome::Right), ["answer 1"]);
}

#[test]
fn a_file_of_one_block_needs_no_outline() {
    let mut supply = a_supply().length(5).build();
    assert_eq!(supply.reads(1, 0, 1), ["open"]);
    assert_eq!(supply.opened(&[BlockState::Absent], false), ["A: block 0"]);
    assert_eq!(supply.sends(A, 0), ["fill 0"]);
    assert_eq!(supply.done("fill 0", Outcome::Right), ["answer 1", "seal"]);
    assert_eq!(supply.asks(2, NeededData::Whole, S(9)), [] as [&str; 0]);
    assert_eq!(supply.done("seal", Outcome::Right), ["answer 2", "close"]);
}

#[test]
fn a_reported_length_of_zero_is_confirmed_by_the_empty_block() {
    let mut supply = a_supply().length(0).unknown_length().build();
    assert_eq!(supply.asks(1, NeededData::Length, S(2)), ["A: length"]);
    assert_eq!(supply.reports_length(A, 0), ["open"]);
    assert_eq!(supply.opened(&[BlockState::Absent], false), ["A: block 0"]);
    assert_eq!(supply.sends(A, 0), ["fill 0"]);
    assert_eq!(supply.done("fill 0", Outcome::Right), ["answer 1", "seal"]);
}

#[test]
fn reads_of_the_same_block_share_a_request() {
    let mut supply = a_supply().blocks(4).ready();
    assert_eq!(supply.reads(1, 1, 1), ["A: block 1"]);
    assert_eq!(supply.reads(2, 1, 1), [] as [&str; 0]);
    assert_eq!(supply.sends(A, 1), ["fill 1"]);
    assert_eq!(
        supply.reads(3, 1, 1),
        [] as [&str; 0],
        "the block is being verified"
    );
    assert_eq!(
        supply.done("fill 1", Outcome::Right),
        ["answer 1", "answer 2", "answer 3"]
    );
    assert_eq!(supply.reads(4, 1, 1), ["answer 4"]);
}

#[test]
fn a_read_across_blocks_waits_for_all_of_them() {
    let mut supply = a_supply().blocks(4).ready();
    assert_eq!(supply.reads(1, 1, 2), ["A: block 1", "A: block 2"]);
    assert_eq!(supply.sends(A, 2), ["fill 2"]);
    assert_eq!(supply.done("fill 2", Outcome::Right), [] as [&str; 0]);
    assert_eq!(supply.sends(A, 1), ["fill 1"]);
    assert_eq!(supply.done("fill 1", Outcome::Right), ["answer 1"]);
    assert_eq!(
        supply.reads(2, 9, 1),
        ["answer 2"],
        "there are no blocks beyond the end"
    );
}

#[test]
fn the_read_ahead_window_of_a_sequential_reader_doubles() {
    let mut supply = a_supply().blocks(100).in_flight_max(64).ready();
    assert_eq!(supply.reads_through(1, 0), ["A: block 0"]);
    assert_eq!(
        supply.reads_through(2, 1),
        ["A: block 1", "A: block 2", "A: block 3"]
    );
    assert_eq!(
        supply.touches(2),
        ["A: block 4", "A: block 5", "A: block 6"]
    );
    assert_eq!(supply.touches(3).len(), 5);
    supply.deliver_all(A);
    assert_eq!(supply.reads_through(3, 50), ["A: block 50"]);
    assert_eq!(supply.reads_through(4, 70), ["A: block 70"]);
    // The first sequential reader keeps its read-ahead window despite the reads elsewhere.
    assert_eq!(
        supply.touches(4).last().map(String::as_str),
        Some("A: block 20")
    );
    assert_eq!(
        supply.touches(5),
        ["A: block 21"],
        "at most 16 blocks are read ahead"
    );
}

#[test]
fn random_reads_cause_no_read_ahead() {
    let mut supply = a_supply().blocks(1024).ready();
    for (ticket, block) in [900, 17, 503, 256, 100, 777, 3, 611, 340, 420]
        .into_iter()
        .enumerate()
    {
        assert_eq!(
            supply.reads_through(ticket as u64, block),
            [format!("A: block {block}")]
        );
    }
}

#[test]
fn reads_have_priority_over_read_ahead_and_read_ahead_over_prefetching() {
    let mut supply = a_supply().blocks(30).in_flight_max(4).ready();
    assert_eq!(
        supply.wants(Fetching::Whole),
        ["A: block 0", "A: block 1", "A: block 2", "A: block 3"]
    );
    assert_eq!(supply.touches(10), [] as [&str; 0]);
    assert_eq!(supply.touches(11), [] as [&str; 0]);
    assert_eq!(
        supply.reads(1, 20, 1),
        ["A: block 20"],
        "reads may exceed the window"
    );
    assert_eq!(supply.sends(A, 0), ["fill 0"]);
    assert_eq!(
        supply.done("fill 0", Outcome::Right),
        [] as [&str; 0],
        "the window is full"
    );
    assert_eq!(supply.sends(A, 1), ["fill 1"]);
    assert_eq!(supply.done("fill 1", Outcome::Right), ["A: block 12"]);
    assert_eq!(supply.reads(2, 25, 1), ["A: block 25"]);
    for block in [2, 3] {
        supply.sends(A, block);
        supply.done(&format!("fill {block}"), Outcome::Right);
    }
    supply.sends(A, 12);
    assert_eq!(supply.done("fill 12", Outcome::Right), ["A: block 4"]);
}

#[test]
fn a_block_is_requested_from_another_holder_after_a_timeout() {
    let mut supply = a_supply().blocks(4).holders(&[A, B]).ready();
    assert_eq!(supply.reads(1, 1, 1), ["A: block 1"]);
    assert_eq!(supply.next_deadline(), supply.now() + S(2));
    assert_eq!(supply.advance(S(2)), ["B: block 1"]);
    assert_eq!(supply.reads(2, 3, 1), ["B: block 3"]);
    // The late response is used, and the second one is ignored.
    assert_eq!(supply.sends(A, 1), ["fill 1"]);
    assert_eq!(supply.done("fill 1", Outcome::Right), ["answer 1"]);
    assert_eq!(supply.sends(B, 1), [] as [&str; 0]);
}

#[test]
fn a_block_is_not_requested_again_while_data_arrives() {
    let mut supply = a_supply().blocks(4).holders(&[A, B]).ready();
    assert_eq!(supply.reads(1, 1, 1), ["A: block 1"]);
    for _ in 0..20 {
        assert_eq!(
            supply.moves(A, Duration::from_millis(1_900)),
            [] as [&str; 0]
        );
    }
    assert_eq!(
        supply.moves(B, Duration::from_millis(1_900)),
        [] as [&str; 0]
    );
    assert_eq!(
        supply.moves(B, Duration::from_millis(100)),
        ["B: block 1"],
        "A is silent, and B sends something else"
    );
    supply.advance(S(7));
    assert_eq!(
        supply.advance(S(1)),
        ["fail 1: Deadline"],
        "no data for ten seconds"
    );
}

#[test]
fn a_request_times_out_after_a_later_one_was_answered() {
    let mut supply = a_supply().blocks(40).ready();
    assert_eq!(
        supply.reads(1, 0, 3),
        ["A: block 0", "A: block 1", "A: block 2"]
    );
    supply.advance(S(1));
    supply.sends(A, 1);
    assert_eq!(
        supply.advance(Duration::from_millis(1_900)),
        [] as [&str; 0]
    );
    supply.sends(A, 2);
    // Block 0 times out: the last answer took 2.9 s, and block 1, which was requested later,
    // arrived 2.9 s ago.
    assert_eq!(supply.advance(S(1)), ["A: block 0"]);
}

#[test]
fn after_a_missed_deadline_reads_fail_at_once_until_a_block_arrives() {
    let mut supply = a_supply().blocks(99).ready();
    assert_eq!(supply.reads(1, 1, 1), ["A: block 1"]);
    assert_eq!(supply.advance(S(2)), ["A: block 1"]);
    supply.advance(S(7));
    assert_eq!(supply.advance(S(1)), ["fail 1: Deadline"]);
    assert_eq!(supply.reads(2, 1, 1), ["fail 2: Deadline"]);
    assert_eq!(
        supply.reads(3, 40, 1),
        ["fail 3: Deadline", "A: block 40"],
        "the block is requested, but the read does not wait"
    );
    assert_eq!(supply.sends(A, 40), ["fill 40"]);
    assert_eq!(supply.done("fill 40", Outcome::Right), [] as [&str; 0]);
    assert_eq!(
        supply.reads(4, 50, 1),
        ["A: block 50"],
        "a block has arrived"
    );
    supply.advance(S(10));
    assert_eq!(supply.reads(5, 50, 1)[..1], ["fail 5: Deadline"]);
    supply.advance(S(5));
    assert_eq!(
        supply.reads(6, 60, 1),
        ["A: block 60"],
        "reads wait again after five seconds"
    );
}

#[test]
fn a_busy_holder_is_asked_again_after_a_pause_unless_there_is_another() {
    let mut supply = a_supply().blocks(4).ready();
    supply.reads(1, 1, 1);
    assert_eq!(supply.refuses(A, 1, ErrorCode::Busy), [] as [&str; 0]);
    assert_eq!(
        supply.next_deadline(),
        supply.now() + Duration::from_millis(50)
    );
    assert_eq!(supply.advance(Duration::from_millis(50)), ["A: block 1"]);
    supply.holders(&[A, B]);
    assert_eq!(supply.refuses(A, 1, ErrorCode::Busy), ["B: block 1"]);
}

#[test]
fn a_file_that_is_not_ready_does_not_delay_others() {
    let mut supply = a_supply().blocks(4).ready();
    supply.reads(1, 1, 1);
    assert_eq!(supply.refuses(A, 1, ErrorCode::NotReady), [] as [&str; 0]);
    assert_eq!(
        supply.next_deadline(),
        supply.now() + Duration::from_millis(50)
    );
    supply.switch_file(1, 5);
    supply.reads(2, 0, 1);
    assert_eq!(supply.opened(&[BlockState::Absent], false), ["A: block 0"]);
    assert_eq!(supply.advance(Duration::from_millis(50)), ["A: block 1"]);
}

#[test]
fn a_holder_with_several_files_not_ready_is_paused() {
    let mut supply = a_supply().build();
    for number in 1..=5 {
        supply.switch_file(number, 5);
        supply.reads(number, 0, 1);
        let asked = supply.opened(&[BlockState::Absent], false);
        if number == 5 {
            assert_eq!(asked, [] as [&str; 0]);
            break;
        }
        assert_eq!(asked, ["A: block 0"]);
        supply.refuses(A, 0, ErrorCode::NotReady);
    }
    assert_eq!(supply.advance(Duration::from_millis(50)).len(), 5);
}

#[test]
fn a_file_unknown_to_all_holders_fails_at_once() {
    let mut supply = a_supply().blocks(4).holders(&[A, B]).build();
    supply.reads(1, 1, 1);
    assert_eq!(
        supply.opened(&[BlockState::Absent; 4], false),
        ["A: outline 0"]
    );
    assert_eq!(
        supply.refuses_outline(A, ErrorCode::FileUnknown),
        ["B: outline 0"]
    );
    assert_eq!(
        supply.refuses_outline(B, ErrorCode::FileUnknown),
        ["fail 1: FileUnknown"]
    );
    assert_eq!(supply.reads(2, 1, 1), ["fail 2: FileUnknown"]);
    supply.advance(S(3));
    assert_eq!(
        supply.reads(3, 1, 1),
        ["A: outline 0"],
        "a holder may have it by now"
    );
}

#[test]
fn unverified_blocks_are_verified_before_a_read_is_answered() {
    let mut supply = a_supply().blocks(3).build();
    supply.reads(1, 1, 1);
    let unverified = [
        BlockState::Absent,
        BlockState::Unverified,
        BlockState::Unverified,
    ];
    assert_eq!(supply.opened(&unverified, true), ["check 1"]);
    assert_eq!(supply.done("check 1", Outcome::Right), ["answer 1"]);
    assert_eq!(supply.reads(2, 2, 1), ["check 2"]);
    assert_eq!(
        supply.done("check 2", Outcome::Wrong),
        ["A: block 2"],
        "no holder is distrusted"
    );
}

#[test]
fn a_file_with_all_blocks_unverified_is_verified_and_sealed() {
    let mut supply = a_supply().blocks(2).build();
    assert_eq!(supply.wants(Fetching::Lazily), ["open"]);
    assert_eq!(
        supply.opened(&[BlockState::Unverified; 2], true),
        ["check 0", "check 1"]
    );
    supply.done("check 1", Outcome::Right);
    assert_eq!(supply.done("check 0", Outcome::Right), ["seal"]);
    assert_eq!(supply.done("seal", Outcome::Right), ["close"]);
}

#[test]
fn a_local_failure_fails_all_tickets_of_the_file() {
    let mut supply = a_supply().blocks(3).ready();
    supply.reads(1, 1, 1);
    supply.asks(2, NeededData::Whole, S(60));
    supply.sends(A, 1);
    assert_eq!(
        supply.done(
            "fill 1",
            Outcome::Failed("no space left on the disk".into())
        ),
        ["fail 1: Local", "fail 2: Local"]
    );
    assert_eq!(supply.reads(3, 1, 1)[..1], ["fail 3: Local"]);
}

#[test]
fn a_forgotten_file_is_closed_and_its_tickets_fail() {
    let mut supply = a_supply().blocks(3).ready();
    supply.reads(1, 1, 1);
    supply.sends(A, 1);
    supply.reads(2, 2, 1);
    assert_eq!(
        supply.forgets(),
        ["fail 1: Local", "fail 2: Local", "close"]
    );
    assert_eq!(supply.sends(A, 2), [] as [&str; 0]);
    assert_eq!(supply.reads(3, 1, 1), ["open"]);
    assert_eq!(
        supply.done("fill 1", Outcome::Right),
        [] as [&str; 0],
        "outcomes from before are ignored"
    );
}

#[test]
fn a_modified_file_is_opened_again_and_keeps_its_tickets() {
    let mut supply = a_supply().blocks(2).ready();
    supply.reads(1, 0, 1);
    assert_eq!(supply.doubts(), ["close", "open"]);
    assert_eq!(
        supply.opened(&[BlockState::Unverified, BlockState::Absent], true),
        ["check 0"]
    );
    assert_eq!(supply.done("check 0", Outcome::Right), ["answer 1"]);
}

#[test]
fn tickets_above_the_limit_fail() {
    let mut supply = a_supply().blocks(3).ready();
    for ticket in 0..1024 {
        supply.reads(ticket, 1, 1);
    }
    assert_eq!(supply.reads(1024, 1, 1), ["fail 1024: Local"]);
}

#[test]
fn slow_responses_reduce_the_window() {
    let mut supply = a_supply().blocks(100).ready();
    supply.wants(Fetching::Whole);
    for block in 0..60 {
        supply.sends(A, block);
        supply.done(&format!("fill {block}"), Outcome::Right);
    }
    assert_eq!(supply.in_flight(), 16);
    for block in 60..90 {
        supply.advance(Duration::from_millis(1_100));
        supply.sends(A, block);
        supply.done(&format!("fill {block}"), Outcome::Right);
    }
    assert!(supply.in_flight() <= 4, "{} in flight", supply.in_flight());
}

#[test]
fn a_contradicting_hash_or_length_fails() {
    let mut supply = a_supply().blocks(3).ready();
    let other = content::Wanted {
        length: Some(7),
        ..supply.wanted()
    };
    assert_eq!(
        supply.asks_for(1, other, NeededData::Length, S(2)),
        ["fail 1: Mismatch"]
    );
    let other = content::Wanted {
        hash: Some(content::hash_bytes(b"other")),
        ..supply.wanted()
    };
    assert_eq!(
        supply.asks_for(2, other, NeededData::Length, S(2)),
        ["fail 2: Mismatch"]
    );
}

#[test]
fn a_file_with_a_ticket_replaces_one_that_is_only_prefetched() {
    let mut supply = a_supply().files_max(1).blocks(3).ready();
    supply.wants(Fetching::Whole);
    let other = content::hash_bytes(b"other");
    let other = content::Wanted {
        file: wire::FileId::of(other),
        hash: Some(other),
        length: Some(5),
    };
    assert_eq!(supply.wants_file(other, Fetching::Whole), [] as [&str; 0]);
    assert_eq!(
        supply.asks_for(1, other, NeededData::Length, S(2)),
        ["close", "open", "answer 1"]
    );
    assert_eq!(supply.asks(2, NeededData::Whole, S(2)), ["close", "open"]);
    assert_eq!(
        supply.asks_for(3, other, NeededData::Whole, S(2)),
        ["fail 3: Local"],
        "the other file has a ticket"
    );
}
