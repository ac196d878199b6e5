//! Checks that take more than a minute each.

use std::time::Duration;

use crate::placement::{
    ArraySize, read_from_two_storage_nodes, run_array_twice, run_pipeline, with_four_workers,
};
use crate::support::Dev;
use crate::verdicts::{signal_all, stop_storage, stream};

#[test]
#[ignore = "soak"]
fn fifty_times_a_worker_whose_processes_all_get_sigterm_returns_its_chunks() {
    as_root!();
    signal_all(&Dev::start(1), 50);
}

#[test]
#[ignore = "soak"]
fn five_minutes_without_storage_fail_nothing() {
    as_root!();
    stop_storage(
        &Dev::start_with(1, &["--no-borrow"]),
        Duration::from_secs(300),
    );
}

#[test]
#[ignore = "soak"]
fn ten_times_the_disk_of_a_worker_streams_through_a_job() {
    as_root!();
    stream(113, 2_250);
}

#[test]
#[ignore = "soak"]
fn a_sparse_file_of_15_terabytes_costs_its_slot_a_minute_beyond_the_time_limit() {
    as_root!();
    let dev = Dev::start(1);
    let job = dev.submit(&[
        "--time-limit",
        "2s",
        "--",
        "sh",
        "-c",
        "echo 42 > small; truncate -s 15000G huge",
    ]);
    dev.zg(&["run", "--array", "1-100", "--", "sh", "-c", "echo x > f"])
        .expect_success();
    dev.wait_until("the job is listed as running", || {
        dev.job(&job)["state"] == "running"
    });
    dev.zg(&["job", "wait", &job]);
    assert_eq!(dev.job(&job)["state"], "failed");
    assert!(
        dev.zg(&["job", "logs", "--stderr", &job])
            .text()
            .contains("'huge' is not kept")
    );
    assert_eq!(
        dev.zg(&["job", "cat", &format!("{job}.0/small")]).text(),
        "42\n"
    );
}

#[test]
#[ignore = "soak"]
fn two_hundred_chunks_of_four_mebibytes_go_to_their_data() {
    as_root!();
    let size = ArraySize {
        chunks: 200,
        length: 4 << 20,
    };
    run_array_twice(&with_four_workers(), size);
    run_pipeline(&with_four_workers(), size);
    read_from_two_storage_nodes(640 << 20);
}
