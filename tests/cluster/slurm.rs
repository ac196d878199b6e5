//! Slurm's commands. `tests/slurm` compares them with a real Slurm, and `tests/tools` runs tools
//! that call them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::{CommandOutput, Dev, ZG, copy_program, run, until};

const SCRIPT: &str = "#!/bin/sh
#SBATCH --time=10:00   # ten minutes
#SBATCH --mem 200M -J count
echo $SLURM_JOB_ID $SLURM_ARRAY_JOB_ID $SLURM_ARRAY_TASK_ID $1 $GREETING
srun -O -n 2 sh -c 'echo step $SLURM_PROCID of $SLURM_NTASKS'
exit $1
";

/// Starts a cluster whose folder has Slurm's commands in `bin`, and the script `job.sh`.
fn with_slurm_commands() -> Dev {
    let dev = Dev::start(1);
    dev.write("job.sh", SCRIPT);

    // Scripts call `srun`, a link to `zg`, and they do not see a checkout below `/tmp`.
    let program = dev.folder().join("zg");
    copy_program(ZG, &program);
    let links = dev.folder().join("bin");
    run(Command::new(program).arg("slurm").arg(links)).expect_success();
    dev
}

fn slurm(dev: &Dev, line: &str) -> CommandOutput {
    let mut words = line.split_whitespace();
    let links = dev.folder().join("bin");
    let mut command = Command::new(links.join(words.next().expect("a program")));
    let path = format!(
        "{}:{}",
        links.display(),
        std::env::var("PATH").expect("it is set")
    );
    command
        .args(words)
        .env("PATH", path)
        .env("ZG_CLUSTER", &dev.cluster)
        .env("GREETING", "hi")
        .current_dir(dev.folder());
    run(&mut command)
}

fn lines(path: &Path) -> Vec<String> {
    let text =
        fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn a_script_runs_where_it_was_submitted() {
    let dev = with_slurm_commands();
    let outcome = slurm(&dev, "sbatch --wait job.sh 3");
    assert_eq!(outcome.code, Some(3), "{}", outcome.stderr);
    let number = outcome
        .text()
        .trim_start_matches("Submitted batch job ")
        .trim()
        .to_owned();
    let output = lines(&dev.folder().join(format!("slurm-{number}.out")));
    assert_eq!(
        output,
        [
            format!("{number} 3 hi"),
            "step 0 of 2".into(),
            "step 1 of 2".into()
        ]
    );

    let outcome = slurm(
        &dev,
        &format!("sacct -X -n -P -o JobID,JobName,State,ExitCode,Timelimit -j {number}"),
    );
    assert_eq!(
        outcome.text(),
        format!("{number}|count|FAILED|3:0|00:10:00\n")
    );
    let outcome = slurm(&dev, &format!("sacct -n -P -o JobID,State -j {number}"));
    assert_eq!(
        outcome.text(),
        format!("{number}|FAILED\n{number}.batch|FAILED\n")
    );

    assert_eq!(
        slurm(&dev, "srun -n 2 echo hi").text(),
        "hi\nhi\n",
        "outside a job, srun submits one"
    );
    assert_eq!(
        slurm(&dev, "srun --ntasks-per-node 2 echo hi").text(),
        "hi\nhi\n"
    );
}

#[test]
fn array_elements_have_ids_that_other_commands_accept() {
    let dev = with_slurm_commands();
    fs::create_dir(dev.folder().join("out")).expect("made");
    let job = slurm(&dev, "sbatch --parsable --array 1-3 -o out/%A-%2a job.sh 0")
        .expect_success()
        .text();
    let job = job.trim();
    dev.wait(job);
    assert_eq!(lines(&dev.folder().join(format!("out/{job}-02"))).len(), 3);

    let held = slurm(
        &dev,
        &format!("sbatch --parsable --hold --array 0-4 --dependency afterany:{job} job.sh 0"),
    );
    let held = held.expect_success().text().trim().to_owned();
    let queue = |options: &str| {
        slurm(
            &dev,
            &format!("squeue -h {options} --format %i-%t -j {held}"),
        )
        .text()
    };
    assert_eq!(queue(""), format!("{held}_[0-4]-PD\n"));

    assert_eq!(
        slurm(&dev, &format!("scancel {held}_1 {held}0000000003")).code,
        Some(0)
    );
    let rest = until(|| Some(queue("")).filter(|text| *text == format!("{held}_[0,2,4]-PD\n")));
    assert!(rest.is_some(), "{}", queue(""));
    assert_eq!(queue("-t CA"), format!("{held}_1-CA\n{held}_3-CA\n"));

    slurm(&dev, &format!("scontrol release {held}")).expect_success();
    dev.wait(&held);
    let output = lines(&dev.folder().join(format!("slurm-{held}_4.out")));
    assert_eq!(output[0], "10 5 4 0 hi");
    assert_eq!(slurm(&dev, "squeue -h").text(), "");
}

#[test]
fn a_requeued_element_starts_again_under_its_id() {
    let dev = with_slurm_commands();
    dev.write(
        "again.sh",
        "#!/bin/sh\necho $SLURM_JOB_ID $SLURM_RESTART_COUNT\n[ -n \"$SLURM_RESTART_COUNT\" ] || sleep 60\n",
    );
    let job = slurm(
        &dev,
        "sbatch --parsable --open-mode append --array 4-5 again.sh",
    )
    .expect_success()
    .text()
    .trim()
    .to_owned();
    let output = |element: u32| dev.folder().join(format!("slurm-{job}_{element}.out"));
    dev.wait_until("both have started", || {
        [4, 5]
            .iter()
            .all(|it| output(*it).metadata().is_ok_and(|it| it.len() > 0))
    });

    slurm(&dev, &format!("scontrol requeue 999999 {job}_5")).expect_error(1, &["999999"]);
    dev.wait_until("one has finished", || {
        dev.job(&job)["chunks"]["finished"] == 1
    });
    let printed = lines(&output(5));
    assert_eq!(printed[..2], ["3", "3 1"]);
    assert!(
        matches!(&printed[2..], [note] if note.contains("DUE TO JOB REQUEUE")),
        "{printed:?}"
    );
    assert_eq!(lines(&output(4)).len(), 1);

    assert_eq!(dev.json(&["job", "requeue", &job])["job"]["requeued"], 1);
    dev.expect_finished(&job);
    slurm(&dev, &format!("scontrol requeue {job}")).expect_error(1, &["resubmit"]);
}

#[test]
fn a_signal_precedes_the_time_limit() {
    let dev = with_slurm_commands();
    dev.write(
        "task.sh",
        "trap 'echo task; exit 0' USR1\nsleep 5 &\nwait\n",
    );
    dev.write(
        "warned.sh",
        "#!/bin/sh\ntrap 'echo script' USR1\nsrun -O -n 2 sh task.sh &\nwait\necho end\n",
    );
    let cases = [
        ("B:USR1@59", &["end", "script"][..]),
        ("USR1@59", &["end", "task", "task"]),
    ];
    for (signal, expected) in cases {
        slurm(
            &dev,
            &format!("sbatch --wait --time 1 --signal {signal} -o {signal}.out warned.sh"),
        )
        .expect_success();
        assert_eq!(lines(&dev.folder().join(format!("{signal}.out"))), expected);
    }
}

/// The calls and the patterns are those of `SlurmExecutor` in Nextflow 26.
#[test]
fn nextflow_can_parse_the_output_of_its_calls() {
    let dev = with_slurm_commands();
    let log = dev.folder().join(".command.log");
    let submit = |directives: &str, script: &str| {
        let shared = "#SBATCH -J nf-align_(1)\n#SBATCH --no-requeue\n#SBATCH --signal B:USR2@30\n#SBATCH -t 01:00:00\n\
                      #SBATCH --mem 200M\n#SBATCH -p long\n#SBATCH -A lab";
        dev.write(
            ".command.run",
            format!("#!/bin/bash\n{directives}\n{shared}\nNXF_CHDIR=.\n{script}\n"),
        );
        let outcome = slurm(&dev, "sbatch .command.run").expect_success().text();
        let id = outcome
            .strip_prefix("Submitted batch job ")
            .expect("the pattern of Nextflow")
            .trim_end()
            .to_owned();
        assert!(id.parse::<u64>().is_ok(), "{outcome}");
        id
    };

    let states = |options: &[&str]| -> BTreeMap<String, String> {
        let mut squeue = Command::new(dev.folder().join("bin/squeue"));
        squeue
            .args(["--noheader", "-o", "%i %t", "-t", "all"])
            .args(options)
            .env("ZG_CLUSTER", &dev.cluster);
        let text = run(squeue.env("USER", "ann")).expect_success().text();
        let columns = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
            [id, state] => (id.to_owned(), state.to_owned()),
            _ => panic!("Nextflow skips this line: '{line}'"),
        };
        text.lines().map(columns).collect()
    };
    let reaches = |id: &str, state: &str| {
        for options in [&["-p", "long", "-u", "ann"][..], &["--only-job-state"]] {
            let is_there = || {
                states(options)
                    .get(id)
                    .filter(|found| *found == state)
                    .map(drop)
            };
            assert!(
                until(is_there).is_some(),
                "{id} is not {state}: {:?}",
                states(options)
            );
        }
    };

    reaches(
        &submit(&format!("#SBATCH -o {}", log.display()), "echo done"),
        "CD",
    );
    assert_eq!(lines(&log), ["done"]);

    let script = "case $SLURM_ARRAY_TASK_ID in 0) exit 0;; 1) exit 1;; *) sleep 60;; esac";
    let array = submit("#SBATCH --array 0-2\n#SBATCH -o /dev/null", script);
    for (element, state) in [(0, "CD"), (1, "F"), (2, "R")] {
        reaches(&format!("{array}_{element}"), state);
    }
    slurm(&dev, &format!("scancel {array}_2")).expect_success();
    reaches(&format!("{array}_2"), "CA");
}

#[test]
fn unsupported_requests_are_refused_by_name() {
    let dev = with_slurm_commands();
    dev.write("plain.txt", "echo hi\n");
    for (line, words) in [
        ("sbatch --gres gpu:a:b:1 job.sh", "--gres"),
        ("sbatch -N 2 job.sh", "needs 2 workers at once, but only 1"),
        ("sbatch -N 129 job.sh", "--nodes 129"),
        ("sbatch --time soon job.sh", "'soon'"),
        ("sbatch plain.txt", "plain.txt is not a batch script"),
        ("sacct -o JobID,Mood", "\"Mood\""),
        ("scancel", "no job"),
        ("scontrol suspend 1", "'suspend 1' is not supported"),
    ] {
        slurm(&dev, line).expect_error(2, &[words]);
    }
    assert_eq!(slurm(&dev, "scancel 999999").code, Some(1));
}

#[test]
fn scancel_cancels_nothing_that_it_was_not_asked_to() {
    let dev = with_slurm_commands();
    let job = dev.submit(&["--hold", "--", "true"]);
    for line in [
        format!("-b -s STOP {job}"),
        format!("-M other {job}"),
        format!("{job}.0"),
        "--me -u ann".into(),
        "--me ,".into(),
    ] {
        let output = slurm(&dev, &format!("scancel {line}"));
        assert!(
            output.code != Some(0) && output.stderr.contains("not supported"),
            "{output:?}"
        );
    }
    assert_eq!(dev.job(&job)["state"], "waiting");
}

#[test]
fn the_numbers_after_an_array_name_its_elements() {
    let dev = with_slurm_commands();
    let text = |line: &str| slurm(&dev, line).expect_success().text();
    assert_eq!(text("sbatch --parsable -H -a 5,7,20 job.sh"), "1\n");
    assert_eq!(text("sbatch --parsable -H job.sh"), "5\n");

    text("scancel 4 5");
    assert_eq!(text("squeue -h -r -o %i=%A"), "1_5=2\n1_7=3\n");

    let line = "submit --array 0-100000 --chunk-env ID=%{CHUNK_ID} -- true";
    let refused = dev.zg(&line.split(' ').collect::<Vec<_>>());
    assert!(
        format!("{refused:?}").contains("at most 100000 chunks"),
        "{refused:?}"
    );
}

#[test]
fn sinfo_lists_a_drained_node_with_its_reason() {
    let dev = with_slurm_commands();
    let reasons = || slurm(&dev, "sinfo -h -R -o %N:%E").expect_success().text();
    assert_eq!(reasons(), "");

    dev.zg(&["node", "drain", "worker1"]).expect_success();
    assert_eq!(reasons(), "worker1:drained\n");
}

#[test]
fn tasks_that_share_a_job_are_told_their_number_of_threads() {
    let dev = with_slurm_commands();
    let printed = slurm(&dev, "srun -n2 printenv OMP_NUM_THREADS");
    assert_eq!(printed.expect_success().text(), "1\n1\n");
}
