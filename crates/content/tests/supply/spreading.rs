//! Tests of a fetcher that spreads the blocks of a file over its sources.

use content::{Fetching, Outcome};
use wire::{Duration, ErrorCode};

use super::harness::{A, B, a_supply};

const S: fn(u64) -> Duration = Duration::from_secs;

/// Returns the sources that these requests go to, sorted, such as `AAB`.
fn holders(requests: &[String]) -> String {
    let mut names: Vec<&str> = requests.iter().map(|request| &request[..1]).collect();
    names.sort_unstable();
    names.concat()
}

#[test]
fn each_holder_gets_an_equal_part_of_the_blocks() {
    let mut supply = a_supply().blocks(6).holders(&[A, B]).spreading().ready();
    assert_eq!(holders(&supply.wants(Fetching::Whole)), "AAABBB");
}

#[test]
fn a_slow_holder_gets_one_block_at_a_time() {
    let mut supply = a_supply().blocks(40).holders(&[A]).spreading().ready();
    supply.reads(1, 0, 1);
    supply.advance(Duration::from_millis(500));
    supply.sends(A, 0);
    supply.holders(&[A, B]);
    assert_eq!(holders(&supply.reads(2, 20, 6)), "ABBBBB");
}

#[test]
fn a_holder_without_the_file_is_asked_once() {
    let mut supply = a_supply().blocks(40).holders(&[A]).spreading().ready();
    supply.reads(1, 0, 1);
    supply.holders(&[A, B]);
    assert_eq!(supply.refuses(A, 0, ErrorCode::FileUnknown), ["B: block 0"]);
    supply.sends(B, 0);
    supply.done("fill 0", Outcome::Right);
    supply.advance(S(60));
    assert_eq!(holders(&supply.reads(2, 20, 4)), "BBBB");
}

#[test]
fn a_silent_holder_delays_no_further_read_and_is_used_again_once_it_answers_a_probe() {
    let mut supply = a_supply().blocks(90).holders(&[A]).spreading().ready();
    supply.reads(1, 0, 1);
    supply.holders(&[A, B]);
    assert_eq!(supply.advance(S(2)), ["B: block 0"]);
    supply.sends(B, 0);
    supply.done("fill 0", Outcome::Right);
    supply.advance(S(60));
    assert_eq!(
        supply.reads(2, 20, 2),
        ["B: block 20", "A: probe", "B: block 21"]
    );
    assert_eq!(supply.answers_probe(A), [""; 0]);
    assert_eq!(holders(&supply.reads(3, 40, 2)), "AB");
}
