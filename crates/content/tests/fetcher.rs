//! Tests of `Fetcher`, which fetches files into a cache: which blocks it requests from which source
//! (a node that has the file), and when tickets (requests for data) are answered or fail.

mod harness;
mod random;
mod spreading;
mod wrong_data;

use content::{BlockState, Fetching, NeededData, Outcome};
use harness::{A, B, a_fetcher};
use wire::{Duration, ErrorCode};

const S: fn(u64) -> Duration = Duration::from_secs;

#[test]
fn the_outline_is_fetched_before_the_requested_block() {
    let mut fetcher = a_fetcher().blocks(3).build();
    assert_eq!(fetcher.reads(1, 2, 1), ["open"]);
    assert_eq!(
        fetcher.opened(&[BlockState::Absent; 3], false),
        ["A: outline 0"]
    );
    assert_eq!(fetcher.sends_outline(A, 0), ["append 0", "outline"]);
    assert_eq!(fetcher.done("outline", Outcome::Right), ["A: block 2"]);
    assert_eq!(fetcher.sends(A, 2), ["fill 2"]);
    assert_eq!(fetcher.done("fill 2", Outcome::Right), ["answer 1"]);
}

#[test]
fn a_file_of_one_block_needs_no_outline() {
    let mut fetcher = a_fetcher().length(5).build();
    assert_eq!(fetcher.reads(1, 0, 1), ["open"]);
    assert_eq!(fetcher.opened(&[BlockState::Absent], false), ["A: block 0"]);
    assert_eq!(fetcher.sends(A, 0), ["fill 0"]);
    assert_eq!(fetcher.done("fill 0", Outcome::Right), ["answer 1", "seal"]);
    assert_eq!(fetcher.asks(2, NeededData::Whole, S(9)), [] as [&str; 0]);
    assert_eq!(fetcher.done("seal", Outcome::Right), ["answer 2", "close"]);
}

#[test]
fn a_reported_length_of_zero_is_confirmed_by_the_empty_block() {
    let mut fetcher = a_fetcher().length(0).unknown_length().build();
    assert_eq!(fetcher.asks(1, NeededData::Length, S(2)), ["A: length"]);
    assert_eq!(fetcher.reports_length(A, 0), ["open"]);
    assert_eq!(fetcher.opened(&[BlockState::Absent], false), ["A: block 0"]);
    assert_eq!(fetcher.sends(A, 0), ["fill 0"]);
    assert_eq!(fetcher.done("fill 0", Outcome::Right), ["answer 1", "seal"]);
}

#[test]
fn reads_of_the_same_block_share_a_request() {
    let mut fetcher = a_fetcher().blocks(4).ready();
    assert_eq!(fetcher.reads(1, 1, 1), ["A: block 1"]);
    assert_eq!(fetcher.reads(2, 1, 1), [] as [&str; 0]);
    assert_eq!(fetcher.sends(A, 1), ["fill 1"]);
    assert_eq!(
        fetcher.reads(3, 1, 1),
        [] as [&str; 0],
        "the block is being verified"
    );
    assert_eq!(
        fetcher.done("fill 1", Outcome::Right),
        ["answer 1", "answer 2", "answer 3"]
    );
    assert_eq!(fetcher.reads(4, 1, 1), ["answer 4"]);
}

#[test]
fn a_read_across_blocks_waits_for_all_of_them() {
    let mut fetcher = a_fetcher().blocks(4).ready();
    assert_eq!(fetcher.reads(1, 1, 2), ["A: block 1", "A: block 2"]);
    assert_eq!(fetcher.sends(A, 2), ["fill 2"]);
    assert_eq!(fetcher.done("fill 2", Outcome::Right), [] as [&str; 0]);
    assert_eq!(fetcher.sends(A, 1), ["fill 1"]);
    assert_eq!(fetcher.done("fill 1", Outcome::Right), ["answer 1"]);
    assert_eq!(
        fetcher.reads(2, 9, 1),
        ["answer 2"],
        "there are no blocks beyond the end"
    );
}

#[test]
fn the_read_ahead_window_of_a_sequential_reader_doubles() {
    let mut fetcher = a_fetcher().blocks(100).in_flight_max(64).ready();
    assert_eq!(fetcher.reads_through(1, 0), ["A: block 0"]);
    assert_eq!(
        fetcher.reads_through(2, 1),
        ["A: block 1", "A: block 2", "A: block 3"]
    );
    assert_eq!(
        fetcher.touches(2),
        ["A: block 4", "A: block 5", "A: block 6"]
    );
    assert_eq!(fetcher.touches(3).len(), 5);
    fetcher.deliver_all(A);
    assert_eq!(fetcher.reads_through(3, 50), ["A: block 50"]);
    assert_eq!(fetcher.reads_through(4, 70), ["A: block 70"]);
    // The first sequential reader keeps its read-ahead window despite the reads elsewhere.
    assert_eq!(
        fetcher.touches(4).last().map(String::as_str),
        Some("A: block 20")
    );
    assert_eq!(
        fetcher.touches(5),
        ["A: block 21"],
        "at most 16 blocks are read ahead"
    );
}

#[test]
fn random_reads_cause_no_read_ahead() {
    let mut fetcher = a_fetcher().blocks(1024).ready();
    for (ticket, block) in [900, 17, 503, 256, 100, 777, 3, 611, 340, 420]
        .into_iter()
        .enumerate()
    {
        assert_eq!(
            fetcher.reads_through(ticket as u64, block),
            [format!("A: block {block}")]
        );
    }
}

#[test]
fn reads_have_priority_over_read_ahead_and_read_ahead_over_prefetching() {
    let mut fetcher = a_fetcher().blocks(30).in_flight_max(4).ready();
    assert_eq!(
        fetcher.wants(Fetching::Whole),
        ["A: block 0", "A: block 1", "A: block 2", "A: block 3"]
    );
    assert_eq!(fetcher.touches(10), [] as [&str; 0]);
    assert_eq!(fetcher.touches(11), [] as [&str; 0]);
    assert_eq!(
        fetcher.reads(1, 20, 1),
        ["A: block 20"],
        "reads may exceed the window"
    );
    assert_eq!(fetcher.sends(A, 0), ["fill 0"]);
    assert_eq!(
        fetcher.done("fill 0", Outcome::Right),
        [] as [&str; 0],
        "the window is full"
    );
    assert_eq!(fetcher.sends(A, 1), ["fill 1"]);
    assert_eq!(fetcher.done("fill 1", Outcome::Right), ["A: block 12"]);
    assert_eq!(fetcher.reads(2, 25, 1), ["A: block 25"]);
    for block in [2, 3] {
        fetcher.sends(A, block);
        fetcher.done(&format!("fill {block}"), Outcome::Right);
    }
    fetcher.sends(A, 12);
    assert_eq!(fetcher.done("fill 12", Outcome::Right), ["A: block 4"]);
}

#[test]
fn a_block_is_requested_from_another_replica_after_a_timeout() {
    let mut fetcher = a_fetcher().blocks(4).replicas(&[A, B]).ready();
    assert_eq!(fetcher.reads(1, 1, 1), ["A: block 1"]);
    assert_eq!(fetcher.next_deadline(), fetcher.now() + S(2));
    assert_eq!(fetcher.advance(S(2)), ["B: block 1"]);
    assert_eq!(fetcher.reads(2, 3, 1), ["B: block 3"]);
    // The late response is used, and the second one is ignored.
    assert_eq!(fetcher.sends(A, 1), ["fill 1"]);
    assert_eq!(fetcher.done("fill 1", Outcome::Right), ["answer 1"]);
    assert_eq!(fetcher.sends(B, 1), [] as [&str; 0]);
}

#[test]
fn a_block_is_not_requested_again_while_data_arrives() {
    let mut fetcher = a_fetcher().blocks(4).replicas(&[A, B]).ready();
    assert_eq!(fetcher.reads(1, 1, 1), ["A: block 1"]);
    for _ in 0..20 {
        assert_eq!(
            fetcher.moves(A, Duration::from_millis(1_900)),
            [] as [&str; 0]
        );
    }
    assert_eq!(
        fetcher.moves(B, Duration::from_millis(1_900)),
        [] as [&str; 0]
    );
    assert_eq!(
        fetcher.moves(B, Duration::from_millis(100)),
        ["B: block 1"],
        "A is silent, and B sends something else"
    );
    fetcher.advance(S(7));
    assert_eq!(
        fetcher.advance(S(1)),
        ["fail 1: Deadline"],
        "no data for ten seconds"
    );
}

#[test]
fn a_request_times_out_after_a_later_one_was_answered() {
    let mut fetcher = a_fetcher().blocks(40).ready();
    assert_eq!(
        fetcher.reads(1, 0, 3),
        ["A: block 0", "A: block 1", "A: block 2"]
    );
    fetcher.advance(S(1));
    fetcher.sends(A, 1);
    assert_eq!(
        fetcher.advance(Duration::from_millis(1_900)),
        [] as [&str; 0]
    );
    fetcher.sends(A, 2);
    // Block 0 times out: the last answer took 2.9 s, and block 1, which was requested later,
    // arrived 2.9 s ago.
    assert_eq!(fetcher.advance(S(1)), ["A: block 0"]);
}

#[test]
fn after_a_missed_deadline_reads_fail_at_once_until_a_block_arrives() {
    let mut fetcher = a_fetcher().blocks(99).ready();
    assert_eq!(fetcher.reads(1, 1, 1), ["A: block 1"]);
    assert_eq!(fetcher.advance(S(2)), ["A: block 1"]);
    fetcher.advance(S(7));
    assert_eq!(fetcher.advance(S(1)), ["fail 1: Deadline"]);
    assert_eq!(fetcher.reads(2, 1, 1), ["fail 2: Deadline"]);
    assert_eq!(
        fetcher.reads(3, 40, 1),
        ["fail 3: Deadline", "A: block 40"],
        "the block is requested, but the read does not wait"
    );
    assert_eq!(fetcher.sends(A, 40), ["fill 40"]);
    assert_eq!(fetcher.done("fill 40", Outcome::Right), [] as [&str; 0]);
    assert_eq!(
        fetcher.reads(4, 50, 1),
        ["A: block 50"],
        "a block has arrived"
    );
    fetcher.advance(S(10));
    assert_eq!(fetcher.reads(5, 50, 1)[..1], ["fail 5: Deadline"]);
    fetcher.advance(S(5));
    assert_eq!(
        fetcher.reads(6, 60, 1),
        ["A: block 60"],
        "reads wait again after five seconds"
    );
}

#[test]
fn a_busy_replica_is_asked_again_after_a_pause_unless_there_is_another() {
    let mut fetcher = a_fetcher().blocks(4).ready();
    fetcher.reads(1, 1, 1);
    assert_eq!(fetcher.refuses(A, 1, ErrorCode::Busy), [] as [&str; 0]);
    assert_eq!(
        fetcher.next_deadline(),
        fetcher.now() + Duration::from_millis(50)
    );
    assert_eq!(fetcher.advance(Duration::from_millis(50)), ["A: block 1"]);
    fetcher.replicas(&[A, B]);
    assert_eq!(fetcher.refuses(A, 1, ErrorCode::Busy), ["B: block 1"]);
}

#[test]
fn a_file_that_is_not_ready_does_not_delay_others() {
    let mut fetcher = a_fetcher().blocks(4).ready();
    fetcher.reads(1, 1, 1);
    assert_eq!(fetcher.refuses(A, 1, ErrorCode::NotReady), [] as [&str; 0]);
    assert_eq!(
        fetcher.next_deadline(),
        fetcher.now() + Duration::from_millis(50)
    );
    fetcher.switch_file(1, 5);
    fetcher.reads(2, 0, 1);
    assert_eq!(fetcher.opened(&[BlockState::Absent], false), ["A: block 0"]);
    assert_eq!(fetcher.advance(Duration::from_millis(50)), ["A: block 1"]);
}

#[test]
fn a_replica_with_several_files_not_ready_is_paused() {
    let mut fetcher = a_fetcher().build();
    for number in 1..=5 {
        fetcher.switch_file(number, 5);
        fetcher.reads(number, 0, 1);
        let asked = fetcher.opened(&[BlockState::Absent], false);
        if number == 5 {
            assert_eq!(asked, [] as [&str; 0]);
            break;
        }
        assert_eq!(asked, ["A: block 0"]);
        fetcher.refuses(A, 0, ErrorCode::NotReady);
    }
    assert_eq!(fetcher.advance(Duration::from_millis(50)).len(), 5);
}

#[test]
fn a_file_unknown_to_all_replicas_fails_at_once() {
    let mut fetcher = a_fetcher().blocks(4).replicas(&[A, B]).build();
    fetcher.reads(1, 1, 1);
    assert_eq!(
        fetcher.opened(&[BlockState::Absent; 4], false),
        ["A: outline 0"]
    );
    assert_eq!(
        fetcher.refuses_outline(A, ErrorCode::FileUnknown),
        ["B: outline 0"]
    );
    assert_eq!(
        fetcher.refuses_outline(B, ErrorCode::FileUnknown),
        ["fail 1: FileUnknown"]
    );
    assert_eq!(fetcher.reads(2, 1, 1), ["fail 2: FileUnknown"]);
    fetcher.advance(S(3));
    assert_eq!(
        fetcher.reads(3, 1, 1),
        ["A: outline 0"],
        "a holder may have it by now"
    );
}

#[test]
fn unverified_blocks_are_verified_before_a_read_is_answered() {
    let mut fetcher = a_fetcher().blocks(3).build();
    fetcher.reads(1, 1, 1);
    let unverified = [
        BlockState::Absent,
        BlockState::Unverified,
        BlockState::Unverified,
    ];
    assert_eq!(fetcher.opened(&unverified, true), ["check 1"]);
    assert_eq!(fetcher.done("check 1", Outcome::Right), ["answer 1"]);
    assert_eq!(fetcher.reads(2, 2, 1), ["check 2"]);
    assert_eq!(
        fetcher.done("check 2", Outcome::Wrong),
        ["A: block 2"],
        "no holder is distrusted"
    );
}

#[test]
fn a_file_with_all_blocks_unverified_is_verified_and_sealed() {
    let mut fetcher = a_fetcher().blocks(2).build();
    assert_eq!(fetcher.wants(Fetching::Lazily), ["open"]);
    assert_eq!(
        fetcher.opened(&[BlockState::Unverified; 2], true),
        ["check 0", "check 1"]
    );
    fetcher.done("check 1", Outcome::Right);
    assert_eq!(fetcher.done("check 0", Outcome::Right), ["seal"]);
    assert_eq!(fetcher.done("seal", Outcome::Right), ["close"]);
}

#[test]
fn a_local_failure_fails_all_tickets_of_the_file() {
    let mut fetcher = a_fetcher().blocks(3).ready();
    fetcher.reads(1, 1, 1);
    fetcher.asks(2, NeededData::Whole, S(60));
    fetcher.sends(A, 1);
    assert_eq!(
        fetcher.done(
            "fill 1",
            Outcome::Failed("no space left on the disk".into())
        ),
        ["fail 1: Local", "fail 2: Local"]
    );
    assert_eq!(fetcher.reads(3, 1, 1)[..1], ["fail 3: Local"]);
}

#[test]
fn a_forgotten_file_is_closed_and_its_tickets_fail() {
    let mut fetcher = a_fetcher().blocks(3).ready();
    fetcher.reads(1, 1, 1);
    fetcher.sends(A, 1);
    fetcher.reads(2, 2, 1);
    assert_eq!(
        fetcher.forgets(),
        ["fail 1: Local", "fail 2: Local", "close"]
    );
    assert_eq!(fetcher.sends(A, 2), [] as [&str; 0]);
    assert_eq!(fetcher.reads(3, 1, 1), ["open"]);
    assert_eq!(
        fetcher.done("fill 1", Outcome::Right),
        [] as [&str; 0],
        "outcomes from before are ignored"
    );
}

#[test]
fn a_modified_file_is_opened_again_and_keeps_its_tickets() {
    let mut fetcher = a_fetcher().blocks(2).ready();
    fetcher.reads(1, 0, 1);
    assert_eq!(fetcher.doubts(), ["close", "open"]);
    assert_eq!(
        fetcher.opened(&[BlockState::Unverified, BlockState::Absent], true),
        ["check 0"]
    );
    assert_eq!(fetcher.done("check 0", Outcome::Right), ["answer 1"]);
}

#[test]
fn tickets_above_the_limit_fail() {
    let mut fetcher = a_fetcher().blocks(3).ready();
    for ticket in 0..1024 {
        fetcher.reads(ticket, 1, 1);
    }
    assert_eq!(fetcher.reads(1024, 1, 1), ["fail 1024: Local"]);
}

#[test]
fn slow_responses_reduce_the_window() {
    let mut fetcher = a_fetcher().blocks(100).ready();
    fetcher.wants(Fetching::Whole);
    for block in 0..60 {
        fetcher.sends(A, block);
        fetcher.done(&format!("fill {block}"), Outcome::Right);
    }
    assert_eq!(fetcher.in_flight(), 16);
    for block in 60..90 {
        fetcher.advance(Duration::from_millis(1_100));
        fetcher.sends(A, block);
        fetcher.done(&format!("fill {block}"), Outcome::Right);
    }
    assert!(
        fetcher.in_flight() <= 4,
        "{} in flight",
        fetcher.in_flight()
    );
}

#[test]
fn a_contradicting_hash_or_length_fails() {
    let mut fetcher = a_fetcher().blocks(3).ready();
    let other = content::Wanted {
        length: Some(7),
        ..fetcher.wanted()
    };
    assert_eq!(
        fetcher.asks_for(1, other, NeededData::Length, S(2)),
        ["fail 1: Mismatch"]
    );
    let other = content::Wanted {
        hash: Some(content::hash_bytes(b"other")),
        ..fetcher.wanted()
    };
    assert_eq!(
        fetcher.asks_for(2, other, NeededData::Length, S(2)),
        ["fail 2: Mismatch"]
    );
}

#[test]
fn a_file_with_a_ticket_replaces_one_that_is_only_prefetched() {
    let mut fetcher = a_fetcher().files_max(1).blocks(3).ready();
    fetcher.wants(Fetching::Whole);
    let other = content::hash_bytes(b"other");
    let other = content::Wanted {
        file: wire::FileId::of(other),
        hash: Some(other),
        length: Some(5),
    };
    assert_eq!(fetcher.wants_file(other, Fetching::Whole), [] as [&str; 0]);
    assert_eq!(
        fetcher.asks_for(1, other, NeededData::Length, S(2)),
        ["close", "open", "answer 1"]
    );
    assert_eq!(fetcher.asks(2, NeededData::Whole, S(2)), ["close", "open"]);
    assert_eq!(
        fetcher.asks_for(3, other, NeededData::Whole, S(2)),
        ["fail 3: Local"],
        "the other file has a ticket"
    );
}
