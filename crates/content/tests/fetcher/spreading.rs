//! Tests of a fetcher that spreads the blocks of a file over its sources.

use content::{Fetching, Outcome};
use wire::{Duration, ErrorCode};

use super::harness::{A, B, a_fetcher};

const S: fn(u64) -> Duration = Duration::from_secs;

/// Returns the sources that these requests go to, sorted, such as `AAB`.
fn replicas(requests: &[String]) -> String {
    let mut names: Vec<&str> = requests.iter().map(|request| &request[..1]).collect();
    names.sort_unstable();
    names.concat()
}

#[test]
fn each_replica_gets_an_equal_part_of_the_blocks() {
    let mut fetcher = a_fetcher().blocks(6).replicas(&[A, B]).spreading().ready();
    assert_eq!(replicas(&fetcher.wants(Fetching::Whole)), "AAABBB");
}

#[test]
fn a_slow_replica_gets_one_block_at_a_time() {
    let mut fetcher = a_fetcher().blocks(40).replicas(&[A]).spreading().ready();
    fetcher.reads(1, 0, 1);
    fetcher.advance(Duration::from_millis(500));
    fetcher.sends(A, 0);
    fetcher.replicas(&[A, B]);
    assert_eq!(replicas(&fetcher.reads(2, 20, 6)), "ABBBBB");
}

#[test]
fn a_replica_without_the_file_is_asked_once() {
    let mut fetcher = a_fetcher().blocks(40).replicas(&[A]).spreading().ready();
    fetcher.reads(1, 0, 1);
    fetcher.replicas(&[A, B]);
    assert_eq!(
        fetcher.refuses(A, 0, ErrorCode::FileUnknown),
        ["B: block 0"]
    );
    fetcher.sends(B, 0);
    fetcher.done("fill 0", Outcome::Right);
    fetcher.advance(S(60));
    assert_eq!(replicas(&fetcher.reads(2, 20, 4)), "BBBB");
}

#[test]
fn a_silent_replica_delays_no_further_read_and_is_used_again_once_it_answers_a_probe() {
    let mut fetcher = a_fetcher().blocks(90).replicas(&[A]).spreading().ready();
    fetcher.reads(1, 0, 1);
    fetcher.replicas(&[A, B]);
    assert_eq!(fetcher.advance(S(2)), ["B: block 0"]);
    fetcher.sends(B, 0);
    fetcher.done("fill 0", Outcome::Right);
    fetcher.advance(S(60));
    assert_eq!(
        fetcher.reads(2, 20, 2),
        ["B: block 20", "A: probe", "B: block 21"]
    );
    assert_eq!(fetcher.answers_probe(A), [""; 0]);
    assert_eq!(replicas(&fetcher.reads(3, 40, 2)), "AB");
}
