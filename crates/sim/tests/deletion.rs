//! Files are stored, used, deleted and stored again while machines crash. No file is deleted while it is needed, and
//! at the end the disks contain exactly the files in the log.

use sim::client::ClientLoad;
use sim::seed::{CheckLevel, run_as};
use wire::Duration;

/// Number of acknowledged requests in all seeds together.
const REQUESTS: u64 = 10_000;

#[test]
fn only_unused_files_are_deleted() {
    let workload = ClientLoad {
        pause_min: Duration::from_millis(5),
        pause_max: Duration::from_millis(40),
        is_about_files: true,
        long_per_cent: 5,
    };
    let (mut requests, mut seed) = (0, 0);
    while requests < REQUESTS {
        seed += 1;
        let report =
            run_as(seed, CheckLevel::Quick, workload).unwrap_or_else(|failure| panic!("{failure}"));
        requests += report.acknowledged;
    }
    println!("{requests} requests in {seed} seeds");
}
