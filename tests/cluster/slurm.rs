//! Slurm's commands. `tests/slurm` compares them with a real Slurm, and `tests/tools` runs tools
//! that call them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::support::{CommandOutput, Dev, PATH, ZG, command, copy_program, run, until};

const SCRIPT: &str = "#!/bin/sh
#SBATCH --time=10:00   # ten minutes
#SBATCH --mem 200M -J count
echo $SLURM_JOB_ID $SLURM_ARRAY_JOB_ID $SLURM_ARRAY_TASK_ID $1 $GREETING
srun -O -n 2 sh -c 'echo step $SLURM_PROCID of $SLURM_NTASKS'
exit $1
";

/// Starts a cluster whose project directory has Slurm's commands in `bin`, and the script `job.sh`.
fn with_slurm_commands() -> Dev {
    let dev = Dev::start(1);
    dev.write("job.sh", SCRIPT);

    // Scripts call `srun`, a symlink to `zg`, and see nothing below `/tmp` but their directory.
    let program = dev.directory().join("zg");
    copy_program(ZG, &program);
    let links = dev.directory().join("bin");
    run(command(program).arg("slurm").arg(links)).expect_success();
    dev
}

fn slurm(dev: &Dev, line: &str) -> CommandOutput {
    let mut words = line.split_whitespace();
    let links = dev.directory().join("bin");
    let mut command = command(links.join(words.next().expect("a program")));
    let path = format!("{}:{PATH}", links.display());
    command
        .args(words)
        .env("PATH", path)
        .env("ZG_CLUSTER", &dev.cluster)
        .env("GREETING", "hi")
        .current_dir(dev.directory());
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
#[ignore = "ci"]
fn a_requeued_element_starts_again_under_its_id() {
    as_root!();
    let dev = with_slurm_commands();
    dev.write(
        "again.sh",
        "#!/bin/sh\necho $SLURM_JOB_ID $SLURM_RESTART_COUNT\n[ -n \"$SLURM_RESTART_COUNT\" ] || sleep 1000\n",
    );
    let job = slurm(
        &dev,
        "sbatch --parsable --open-mode append --array 4-5 again.sh",
    )
    .expect_success()
    .text()
    .trim()
    .to_owned();
    let output = |element: u32| dev.directory().join(format!("slurm-{job}_{element}.out"));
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
#[ignore = "ci"]
fn scancel_cancels_nothing_that_it_was_not_asked_to() {
    as_root!();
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

mod soak {
    use super::*;

    /// The calls and the patterns are taken from `SlurmExecutor` in Nextflow 26.
    #[test]
    #[ignore = "soak"]
    fn nextflow_can_parse_the_output_of_its_calls() {
        as_root!();
        let dev = with_slurm_commands();
        let log = dev.directory().join(".command.log");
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
            let mut squeue = command(dev.directory().join("bin/squeue"));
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
                until(&format!("{id} is {state}"), is_there);
            }
        };

        reaches(
            &submit(&format!("#SBATCH -o {}", log.display()), "echo done"),
            "CD",
        );
        assert_eq!(lines(&log), ["done"]);

        let script = "case $SLURM_ARRAY_TASK_ID in 0) exit 0;; 1) exit 1;; *) sleep 1000;; esac";
        let array = submit("#SBATCH --array 0-2\n#SBATCH -o /dev/null", script);
        for (element, state) in [(0, "CD"), (1, "F"), (2, "R")] {
            reaches(&format!("{array}_{element}"), state);
        }
        slurm(&dev, &format!("scancel {array}_2")).expect_success();
        reaches(&format!("{array}_2"), "CA");
    }

    #[test]
    #[ignore = "soak"]
    fn unsupported_requests_are_refused_by_name() {
        as_root!();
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
    #[ignore = "soak"]
    fn the_numbers_after_an_array_name_its_elements() {
        as_root!();
        let dev = with_slurm_commands();
        let text = |line: &str| slurm(&dev, line).expect_success().text();
        assert_eq!(text("sbatch --parsable -H -a 5,7,20 job.sh"), "1\n");
        assert_eq!(text("sbatch --parsable -H job.sh"), "5\n");

        text("scancel 4 5");
        assert_eq!(text("squeue -h -r -o %i=%A"), "1_5=2\n1_7=3\n");

        let line = "submit --array 0-100000 --env ID={zg.chunk_id} -- true";
        let refused = dev.zg(&line.split(' ').collect::<Vec<_>>());
        assert!(
            format!("{refused:?}").contains("at most 100000 chunks"),
            "{refused:?}"
        );
    }

    #[test]
    #[ignore = "soak"]
    fn sinfo_lists_a_drained_node_with_its_reason() {
        as_root!();
        let dev = with_slurm_commands();
        let reasons = || slurm(&dev, "sinfo -h -R -o %N:%E").expect_success().text();
        assert_eq!(reasons(), "");

        dev.zg(&["node", "drain", "worker1"]).expect_success();
        assert_eq!(reasons(), "worker1:drained\n");
    }
}
