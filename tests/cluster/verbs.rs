//! The daily verbs, the aliases `ls` and `rm`, and the ids that `-q` prints.

use crate::support::Dev;

/// Returns the output of a command that must succeed. Its arguments are separated by spaces.
#[track_caller]
fn zg(dev: &Dev, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    dev.zg(&words).expect_success().text()
}

#[test]
fn the_daily_verbs_need_no_noun() {
    rootless!();
    let dev = Dev::start(1);
    dev.zg(&["submit", "--shell", "echo hello | tee out.txt"])
        .expect_success();

    zg(&dev, "wait 1");
    assert_eq!(zg(&dev, "logs 1"), "hello\n");
    assert!(zg(&dev, "table 1").ends_with(",hello\n"));
    zg(&dev, "get 1 fetched");
    assert!(dev.directory().join("fetched/out.txt").is_file());

    zg(&dev, "job submit --hold --name later -- true");
    assert!(zg(&dev, "list").contains("later"));
    assert!(zg(&dev, "explain later").contains("held"));
    assert_eq!(zg(&dev, "cancel later"), "job 2: 1 chunk canceled\n");
    dev.stop();
}

#[test]
#[ignore = "ci"]
fn job_ls_lists_jobs_or_the_files_of_one() {
    rootless!();
    let dev = Dev::start(1);
    zg(&dev, "job run -- touch out.txt");
    zg(&dev, "submit --hold -- true");

    assert_eq!(zg(&dev, "job ls"), zg(&dev, "job list"));
    assert_eq!(zg(&dev, "ls -q"), "2\n");
    assert_eq!(zg(&dev, "job ls --all -q"), "1\n2\n");
    assert_eq!(zg(&dev, "job ls 1 -q"), "1.0/out.txt\n");

    zg(&dev, "job rm 1");
    assert_eq!(zg(&dev, "list --all -q"), "2\n");
    dev.stop();
}

#[test]
#[ignore = "ci"]
fn a_quiet_list_of_results_names_their_job() {
    rootless!();
    let dev = Dev::start(1);
    dev.zg(&["run", "--shell", "echo other > out"])
        .expect_success();
    dev.zg(&["run", "--array", "1,10", "--shell", "echo $ZG_CHUNK > out"])
        .expect_success();

    assert_eq!(zg(&dev, "job ls 2 -q"), "2.1/out\n2.10/out\n");
    assert_eq!(zg(&dev, "job cat 2.1/out"), "1\n");
    assert_eq!(zg(&dev, "job cat 2.10/out"), "10\n");
    dev.stop();
}

#[test]
#[ignore = "ci"]
fn commands_take_all_jobs_of_a_quiet_list() {
    rootless!();
    let dev = Dev::start(1);
    for _ in 1..=3 {
        zg(&dev, "submit --hold -- true");
    }
    let ids = zg(&dev, "list -q");

    assert_eq!(zg(&dev, "job hold 1 3"), "job 1 held\njob 3 held\n");
    assert_eq!(zg(&dev, "job hold 1 last"), "job 1 held\njob 3 held\n");
    dev.zg(&["cancel", "1", "2.0", "typo"])
        .expect_error(3, &["no job 'typo'"]);
    assert_eq!(zg(&dev, "list -q"), ids);

    for verb in ["job info", "explain", "job set --priority 1", "cancel"] {
        zg(&dev, &format!("{verb} {ids}"));
    }
    assert_eq!(zg(&dev, "list -q"), "");

    zg(&dev, &format!("wait --ignore-failures {ids}"));
    zg(&dev, &format!("job rm {ids}"));
    assert_eq!(zg(&dev, "list --all -q"), "");

    zg(&dev, "submit --hold -- true");
    zg(&dev, "submit --hold --array 1-3 -- true");
    assert_eq!(
        zg(&dev, "cancel 4 5.2"),
        "job 4: 1 chunk canceled\njob 5: 1 chunk canceled\n"
    );
    dev.stop();
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn a_quiet_list_has_the_ids_that_rm_takes() {
        as_root!();
        let dev = Dev::with_gateway(1);
        let value = dev.write("value", "hidden");
        let mut set_secret = dev.command(&["secret", "set", "WORD"]);
        set_secret.stdin(std::fs::File::open(value).expect("it was written"));
        crate::support::run(&mut set_secret).expect_success();
        for line in [
            "file put value",
            "token add",
            "user add ann",
            "project add genome",
            "budget set ann 1 cpu-hours",
            "budget set ann 1 gpu-hours",
        ] {
            zg(&dev, line);
        }

        for noun in ["file", "secret", "token", "budget", "project"] {
            let ids = zg(&dev, &format!("{noun} ls -q"));
            assert_eq!(ids.lines().count(), 1, "{noun}: {ids}");
            zg(&dev, &format!("{noun} rm -- {ids}"));
            assert_eq!(zg(&dev, &format!("{noun} ls -q")), "", "{noun}");
        }

        assert_eq!(zg(&dev, "user ls -q"), "ann\ngateway\n");
        zg(&dev, "user rm ann");
        assert_eq!(zg(&dev, "user ls -q"), "gateway\n");
        dev.stop();
    }

    #[test]
    #[ignore = "soak"]
    fn a_quiet_list_has_the_ids_that_info_takes() {
        as_root!();
        let dev = Dev::start(1);
        zg(&dev, "submit --hold --array 3,5 -- true");
        assert_eq!(zg(&dev, "chunk ls 1 -q"), "1.3\n1.5\n");

        for noun in ["job", "node", "ledger account"] {
            let ids = zg(&dev, &format!("{noun} ls -q"));
            assert_ne!(ids, "", "{noun}");
            for id in ids.lines() {
                zg(&dev, &format!("{noun} info {id}"));
            }
        }
        dev.stop();
    }

    #[test]
    #[ignore = "soak"]
    fn a_quiet_list_has_no_header_and_json_stays_whole() {
        as_root!();
        let dev = Dev::start(1);

        for noun in [
            "key",
            "cluster",
            "service",
            "task",
            "task result",
            "ledger protocol",
            "ledger reservation",
        ] {
            let table = zg(&dev, &format!("{noun} ls"));
            let first_column: Vec<&str> = table
                .lines()
                .skip(1)
                .filter_map(|row| row.split_whitespace().next())
                .collect();
            let ids = zg(&dev, &format!("{noun} ls -q"));
            assert_eq!(ids.lines().collect::<Vec<_>>(), first_column, "{noun}");
        }

        assert_eq!(zg(&dev, "ledger market agreements -q"), "");
        assert_eq!(zg(&dev, "key ls -q --json"), zg(&dev, "key ls --json"));
        dev.stop();
    }
}
