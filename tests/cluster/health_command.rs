//! The `health_command` of a worker.

use crate::support::{Dev, Mark};

/// Restarts worker1 with the script `health.sh` as its command.
fn check_with(dev: &Dev, script: &str) {
    let path = dev.write("health.sh", script);
    dev.configure(&["worker1"], |settings| {
        format!("health_command = '. {}'\n{settings}", path.display())
    });
}

fn until_failure(dev: &Dev, line: &str) {
    let failure = format!("health_command: {line}");
    dev.wait_until(line, || dev.node("worker1")["health_failure"] == failure);
}

#[test]
#[ignore = "ci"]
fn a_worker_takes_nothing_while_its_health_command_fails() {
    as_root!();
    let dev = Dev::start(2);
    check_with(&dev, "true");
    let old = dev.submit(&["--node", "worker1", "--", "sleep", "1000"]);
    dev.wait_until("it runs", || dev.job(&old)["chunks"]["running"] == 1);

    dev.write(
        "health.sh",
        r"seq 100000; printf 'GPU 1 is lost\033[2J\n\n' >&2; exit 1",
    );
    until_failure(&dev, "GPU 1 is lost\x1b[2J");
    for command in [
        &["node", "list"][..],
        &["node", "info", "worker1"],
        &["doctor"],
    ] {
        let text = dev.zg(command).text();
        assert!(
            text.contains("unhealthy") && text.contains("GPU 1 is lost"),
            "{text}"
        );
        assert!(!text.contains('\x1b'), "{text:?}");
    }

    let pinned = dev.submit(&["--node", "worker1", "--", "true"]);
    let array = dev.submit(&["--array", "1-100", "--", "true"]);
    dev.expect_finished(&array);
    let healthy = dev.node("worker2")["id"].clone();
    assert!(
        dev.chunks(&array)
            .iter()
            .all(|chunk| chunk["node"] == healthy)
    );
    assert_eq!(dev.job(&pinned)["state"], "waiting");
    assert_eq!(dev.job(&old)["state"], "running");

    let explained = dev.zg(&["job", "explain", &pinned]).text();
    assert!(
        explained.contains("worker1 could run it, but is unhealthy"),
        "{explained}"
    );

    dev.write("health.sh", "true");
    dev.expect_finished(&pinned);
    dev.wait_until("it is healthy", || {
        dev.node("worker1")["health_failure"].is_null()
    });
}

#[test]
fn the_children_of_a_health_command_end_with_it() {
    rootless!();
    let dev = Dev::start(1);
    let mark = Mark::new();
    let done = dev.write("done", "");
    let script = format!(
        "test -s {0} && exit; {1} sleep 1000 & until test -s {0}; do sleep 0.1; done",
        done.display(),
        mark.variable()
    );
    check_with(&dev, &script);
    mark.wait_for(1);

    dev.write("done", "yes");
    mark.expect_gone();
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn a_health_command_that_hangs_never_passes_and_is_killed() {
        as_root!();
        let dev = Dev::start(1);
        let mark = Mark::new();
        check_with(
            &dev,
            &format!("echo reading /data; {} sleep 1000", mark.variable()),
        );
        let job = dev.submit(&["--", "true"]);
        mark.wait_for(1);
        until_failure(&dev, "its first run has not ended");

        until_failure(&dev, "timed out after 30 s: reading /data");
        mark.expect_gone();
        let explained = dev.zg(&["job", "explain", &job]).text();
        assert!(
            explained.contains("all workers are unhealthy (worker1: health_command: timed out"),
            "{explained}"
        );
    }
}
