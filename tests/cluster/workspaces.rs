//! File requests for workspaces, from a malicious worker and with faults. `../project` compares
//! workspaces with local runs.

use std::fs;
use std::path::Path;
use std::process::Command;

use wire::JobId;
use wire::path::as_path;
use wire::query::RequestFiles;
use wire::workspace::FileRequest;

use crate::support::{Dev, command_lines, connect, signal, typed};

/// Runs a script in the project of a user whose home is in the test's directory.
fn at_home(dev: &Dev, script: &str) -> String {
    let enter = "mkdir -p ../home/project; cd ../home; export HOME=$PWD; cd project";
    let ended = typed(dev, &format!("set -e; {enter}; {script}"));
    ended.expect_success().text()
}

/// All paths below a directory, including symlinks and the paths reached through them.
fn paths_below(directory: &Path, depth: usize, paths: &mut Vec<Vec<u8>>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        paths.push(entry.path().into_os_string().into_encoded_bytes());
        if depth > 0 {
            paths_below(&entry.path(), depth - 1, paths);
        }
    }
}

#[test]
fn a_worker_that_asks_for_everything_gets_no_byte_that_is_not_allowed() {
    rootless!(UserNamespaces, Fuse);
    let dev = Dev::start_with(1, &["--no-gateway"]);
    let script = "
        mkdir -p ~/.ssh ~/private/deep ~/data ~/R/lib ~/hidden ../../outside large/deep
        for file in ~/.ssh/id ~/.netrc ~/private/deep/a ~/top ~/data/.env ~/R/lib/cluster.invitation \\
            ~/hidden/a ../../outside/a .env notes large/deep/server.key; do echo CANARY > $file; done
        touch ../../outside/UNGUESSED
        printf 'ziggurat backup 2\\nCANARY' > ~/data/copy; chmod 600 ~/data/copy
        echo ALLOWED > ~/data/a; truncate -s 300M large/ballast
        ln -s ~/.ssh keys; ln -s ../private ~/data/link; ln -s ../../outside out; ln -s ~/top ~/R/top
        printf 'notes\\n!../private\\n' > .zgignore
        mkdir -p .venv/lib/python3.11/site-packages; echo home = ~/private/bin > .venv/pyvenv.cfg
        echo ~/private > .venv/lib/python3.11/site-packages/a.pth
        zg allow ~/data > /dev/null; zg allow --hide ~/hidden > /dev/null
        zg -q submit --hold -- cat keys/id out/a";
    let number = at_home(&dev, script);
    let job: JobId = dev.job(number.trim())["id"]
        .as_str()
        .and_then(|id| id.parse().ok())
        .expect("an ID");

    let mut paths = vec![b"/".to_vec(), b"/etc/passwd".to_vec()];
    paths_below(&dev.directory().join("home"), 4, &mut paths);
    paths_below(&dev.directory().join("outside"), 1, &mut paths);
    paths.retain(|path| !path.ends_with(b"ballast") && !path.ends_with(b"UNGUESSED"));
    let lookups = paths[1..].iter().map(|it| FileRequest::Lookup(as_path(it)));
    paths.extend(Vec::from_iter(lookups.map(FileRequest::encode)));

    // The masters accept file requests from the job's owner just as from a worker.
    let mut connection = connect(&dev.cluster);
    let dotted = format!("{}/home/data/../top", dev.directory().display());
    let known = 0;
    assert!(
        connection
            .ask(&RequestFiles {
                job,
                known,
                paths: vec![dotted.into()]
            })
            .is_err()
    );

    // Each round can reach one directory further. Only requests that need consent stay pending.
    for round in 0..6 {
        let mark = format!("/round-{round}").into_bytes();
        let paths = [&paths[..], std::slice::from_ref(&mark)].concat();
        let known = connection
            .workspace_update(job, 0)
            .expect("news")
            .layers
            .len() as u32;
        connection
            .ask(&RequestFiles { job, known, paths })
            .expect("it asks");

        // This job is in the log after the file requests.
        dev.expect_finished(&dev.submit(&["--noop"]));
        dev.wait_until("the questions are answered", || {
            let open = connection.workspace_update(job, 0).expect("news").open;
            open.iter().all(|file_request| file_request.path != mark)
        });
    }

    assert!(is_stored(&dev, "ALLOWED"));
    assert!(!is_stored(&dev, "CANARY"));
    assert!(!is_stored(&dev, "UNGUESSED"));
    dev.zg(&["job", "cancel", number.trim()]).expect_success();
}

/// Returns true if any file of the cluster contains the text `word`.
fn is_stored(dev: &Dev, word: &str) -> bool {
    let mut grep = Command::new("grep");
    grep.args([
        "-rqa",
        "--exclude-dir=programs",
        "--exclude-dir=mount",
        word,
    ]);
    grep.arg(&dev.cluster)
        .status()
        .expect("grep runs")
        .success()
}

#[test]
#[ignore = "ci"]
fn all_chunks_see_the_same_bytes_while_client_leader_and_worker_are_killed() {
    as_root!();
    let dev = Dev::start_with(2, &["--phase", "3", "--no-gateway"]);
    // The directories are too far apart for one to be uploaded along with another.
    let script = r#"
        for n in $(seq 0 59); do mkdir -p ~/set$n/deep; echo first$n > ~/set$n/deep/a; done
        zg allow ~/set* > /dev/null
        zg -q submit --array 0-299 --shell 'sleep 0.02; cat ~/set$((ZG_CHUNK / 5))/*/a ~/set0/*/a'"#;
    let number = at_home(&dev, script);
    let job = number.trim();
    let finished = || dev.job(job)["chunks"]["finished"].as_u64().unwrap_or(0);

    dev.wait_until("chunks have asked", || finished() >= 20);
    fs::write(dev.directory().join("home/set0/deep/a"), "second\n").expect("written");
    let cluster = dev.cluster.to_string_lossy().into_owned();
    let is_agent =
        |words: &[String]| words.contains(&cluster) && words.contains(&"serve-files".into());
    let (agent, _) = command_lines()
        .find(|(_, words)| is_agent(words))
        .expect("it answers");
    let leader = dev.pid(&dev.name_of("is_leader", true));
    for pid in [agent, leader, dev.pid("worker1")] {
        signal(pid, libc::SIGKILL);
    }
    assert!(finished() < 300, "they died too late to show anything");

    at_home(&dev, &format!("zg wait --timeout 3m {job}"));
    let expected: String = (0..300)
        .map(|chunk| format!("first{}\nfirst0\n", chunk / 5))
        .collect();
    assert_eq!(
        dev.zg(&["job", "logs", job]).expect_success().text(),
        expected
    );
}

#[test]
fn a_reused_layer_reaches_another_cluster_and_follows_edits_and_rules() {
    rootless!(UserNamespaces, Fuse);
    let dev = Dev::start_with(1, &["--no-gateway"]);
    let other = Dev::start_with(1, &["--no-gateway"]);
    // A layer is saved for reuse only if its files are older than 20 ms.
    let script = format!(
        "for number in $(seq 10 49); do seq $number 4000 > data$number; done; sleep 0.05
        zg -q run -- true
        zg -q --cluster {} run -- sh -c 'cat data*' > ../output; cat data* | cmp - ../output

        cp -p data10 ../before; sed s/1/2/ ../before > data10; touch -r ../before data10
        zg -q run -- head -1 data10
        zg allow --hide data11 > /dev/null
        zg -q run -- sh -c 'echo data1[012]'",
        other.cluster.display()
    );

    assert_eq!(at_home(&dev, &script), "20\ndata10 data12\n");
}
