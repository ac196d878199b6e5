//! Two users on one cluster: neither can see or change the other's jobs and files.

use serde_json::json;

use crate::support::{Http, Process, an_image, with_ann_and_bob};

#[test]
#[ignore = "ci"]
fn containers_run_as_the_unix_user_of_their_owner() {
    as_root!(Program("crun"), Program("/bin/busybox"));
    let dev = with_ann_and_bob(&["--no-gateway"]);
    an_image(
        dev.directory(),
        "web",
        r#"{"User":"web","Env":["PATH=/bin"]}"#,
        &[],
    );
    dev.write("in", "data\n");
    let script = "id -u; cat in; echo x > o; echo x > /tmp/o; echo $HOME; ! touch /bin/x";
    let output = |who: &str| {
        let run = [
            "run", "--image", "web.tar", "--input", "in", "--output", "o", "--", "sh", "-c", script,
        ];
        dev.zg_as(who, &run).expect_success().text()
    };
    let own = dev.zg_as("ann", &["run", "--", "id", "-u"]).text();
    assert_eq!(output("ann"), format!("{own}data\n/tmp\n"));
    assert_ne!(output("bob"), output("ann"));

    // Only an account that is mapped to root gets the user that the image specifies.
    let run = ["run", "--image", "web.tar", "--", "id", "-u"];
    assert_eq!(dev.zg(&run).expect_success().text(), "70000\n");
    dev.map_to_root();
    assert_eq!(dev.zg(&run).expect_success().text(), "1234\n");
}

#[test]
fn an_invitation_works_once() {
    rootless!();
    let dev = with_ann_and_bob(&["--no-gateway"]);
    dev.zg(&["--cluster", "eve", "login", "bob.invitation"])
        .expect_error(1, &["was used already"]);
    dev.zg(&["--cluster", "bob", "login", "bob.invitation"])
        .expect_error(1, &["already belongs to a cluster"]);
    assert!(
        dev.zg_as("ann", &["whoami"])
            .text()
            .starts_with("ann\ncluster: ann (tcp://127.0.0.1:")
    );
    assert!(
        dev.zg(&["whoami"])
            .text()
            .starts_with(&format!("operator\ncluster: {} (", dev.cluster.display()))
    );
    dev.zg_as("ann", &["user", "add", "eve"])
        .expect_error(1, &["ann", "ask an operator"]);
    // Each person has an account of the same name in the ledger.
    for who in ["ann", "bob"] {
        let info = dev
            .zg_as(who, &["ledger", "account", "info"])
            .expect_success()
            .text();
        assert!(info.contains(who), "{info}");
    }
    dev.zg_as("ann", &["ledger", "account", "new", "eve"])
        .expect_error(1, &["register other names", "ask an operator"]);
}

#[test]
#[ignore = "ci"]
fn a_token_has_the_rights_of_its_account() {
    as_root!();
    let dev = with_ann_and_bob(&[]);
    let http = |who: &str| {
        dev.zg_as(who, &["ledger", "account", "new", who])
            .expect_success();
        let token = dev
            .zg_as(who, &["token", "new"])
            .expect_success()
            .text()
            .trim()
            .to_owned();
        Http {
            token,
            ..Http::of(&dev)
        }
    };
    let (ann, bob) = (http("ann"), http("bob"));

    let command =
        json!({ "command": ["sh", "-c", "echo said; sleep 1000"], "env": { "SECRET": "42" } });
    let job = ann.post("/api/v1/jobs", &command).json()["number"].to_string();
    let (path, logs) = (
        format!("/api/v1/jobs/{job}"),
        format!("/api/v1/jobs/{job}/chunks/0/logs"),
    );
    dev.wait_until("it runs", || ann.get(&logs).body == b"said\n");
    assert_eq!(
        dev.zg_as("ann", &["job", "logs", &job]).text(),
        "said\n",
        "it is a job of ann"
    );

    assert!(
        ![&path, &logs]
            .iter()
            .any(|path| bob.get(path).status != 404),
        "{:?}",
        bob.get(&path)
    );
    assert_eq!(bob.post(&format!("{path}/cancel"), &json!({})).status, 404);
    assert_eq!(Http::of(&dev).get(&path).status, 200, "operators see it");

    dev.zg(&["job", "share", &job, "bob"]).expect_success();
    assert!(
        bob.get(&path).status == 200
            && !String::from_utf8_lossy(&bob.get(&path).body).contains("SECRET")
    );
    assert_eq!(bob.post(&format!("{path}/cancel"), &json!({})).status, 403);
    assert_eq!(
        ann.post(&format!("{path}/cancel"), &json!({})).json()["canceled"],
        1
    );

    // A token gives no more rights than its scope, even if it is used to connect to the masters
    // directly.
    dev.zg_as("ann", &["token", "new", "admin"])
        .expect_error(1, &["only operators", "use 'write'"]);
    dev.zg_as("ann", &["token", "new", "--as", "bob"])
        .expect_error(1, &["ask an operator"]);

    let (reader, dir) = (
        dev.zg_as("ann", &["token", "new", "read"]).text(),
        dev.directory().join("thief"),
    );
    std::fs::create_dir_all(dir.join("keys")).expect("made");
    std::fs::copy(dev.cluster.join("cluster.toml"), dir.join("cluster.toml")).expect("copied");
    let secret = client::cluster::key::parse(reader.trim()).expect("a token is a key");
    let own = node::Certificate::from_secret(secret)
        .with("role", "client")
        .with("node", wire::NodeId([7; 16]));
    own.save_secret(dir.join("keys/client.key_secret"))
        .expect("saved");

    let stolen = |arguments: &[&str]| dev.zg_as("thief", arguments);
    assert!(
        stolen(&["whoami"])
            .expect_success()
            .text()
            .starts_with("ann\n")
    );
    for arguments in [
        &["submit", "--no-input", "--", "true"][..],
        &["token", "new"],
        &["job", "cancel", &job],
    ] {
        stolen(arguments).expect_error(1, &["allows 'read'"]);
    }
}

#[test]
fn jobs_and_files_are_hidden_from_other_users() {
    rootless!();
    let dev = with_ann_and_bob(&["--no-gateway"]);
    let job = dev
        .zg_as(
            "ann",
            &[
                "--quiet",
                "submit",
                "--",
                "sh",
                "-c",
                "echo said; sleep 1000",
            ],
        )
        .text()
        .trim()
        .to_owned();
    dev.wait_until("it runs", || {
        dev.zg_as("ann", &["job", "logs", &job]).text() == "said\n"
    });

    for what in [
        &["job", "logs", &job][..],
        &["job", "info", &job],
        &["job", "cancel", &job],
        &["job", "shell", &job, "--", "id"],
    ] {
        dev.zg_as("bob", what)
            .expect_error(3, &[&format!("no job '{job}'")]);
    }
    assert!(
        !dev.zg_as("bob", &["job", "list", "--all"])
            .expect_success()
            .text()
            .contains("sleep")
    );
    let all = dev
        .zg_as("bob", &["job", "list", "--all", "--all-users"])
        .text();
    assert!(all.contains("ann") && !all.contains("sleep"), "{all}");

    assert_eq!(
        dev.zg_as("ann", &["job", "shell", &job, "--", "echo", "beside"])
            .text(),
        "beside\n"
    );
    dev.zg_as("ann", &["job", "cancel", "last"])
        .expect_success();

    dev.write("secret", "42");
    let file = dev
        .zg_as("ann", &["--quiet", "file", "put", "secret"])
        .text()
        .trim()
        .to_owned();
    for address in [file.clone(), format!("{file}@0+2")] {
        dev.zg_as("bob", &["file", "cat", &address])
            .expect_error(3, &[]);
        assert_eq!(
            dev.zg_as("ann", &["file", "cat", &address])
                .expect_success()
                .text(),
            "42"
        );
    }
    dev.zg_as("bob", &["file", "rm", &file])
        .expect_error(3, &[]);
    dev.zg_as("bob", &["run", "--input", &file, "--", "true"])
        .expect_error(3, &[]);

    // Bob gains access by storing the same content.
    assert_eq!(
        dev.zg_as("bob", &["--quiet", "file", "put", "secret"])
            .text()
            .trim(),
        file
    );
    assert_eq!(
        dev.zg_as("bob", &["file", "cat", &file])
            .expect_success()
            .text(),
        "42"
    );

    dev.zg_as("ann", &["file", "rm", &file]).expect_success();
    assert_eq!(
        dev.zg_as("bob", &["file", "cat", &file])
            .expect_success()
            .text(),
        "42"
    );
}

#[test]
fn a_shared_job_can_be_read_but_not_changed() {
    rootless!();
    let dev = with_ann_and_bob(&["--no-gateway"]);
    dev.write("in", "data\n");
    let run = [
        "run",
        "--input",
        "in",
        "--env",
        "SECRET=42",
        "--",
        "sh",
        "-c",
        "cat in; cp in out",
    ];
    dev.zg_as("ann", &run).expect_success();
    let info: serde_json::Value =
        serde_json::from_str(&dev.zg_as("ann", &["--json", "job", "info", "last"]).text())
            .expect("JSON");
    let job = info["job"]["number"].to_string();

    dev.zg_as("bob", &["job", "logs", &job])
        .expect_error(3, &["no job"]);
    dev.zg_as("ann", &["job", "share", &job, "bob"])
        .expect_success();
    assert_eq!(
        dev.zg_as("bob", &["job", "logs", &job])
            .expect_success()
            .text(),
        "data\n"
    );
    assert_eq!(
        dev.zg_as("bob", &["job", "cat", &format!("{job}/out")])
            .expect_success()
            .text(),
        "data\n"
    );
    let input = format!("job:{job}:before");
    let used = dev.zg_as(
        "bob",
        &["run", "--input", &input, "--", "cat", "before/out"],
    );
    assert_eq!(used.expect_success().text(), "data\n");

    dev.zg_as("bob", &["job", "forget", &job])
        .expect_error(1, &["only ann may change it"]);
    assert!(
        !dev.zg_as("bob", &["--json", "job", "info", &job])
            .expect_success()
            .text()
            .contains("SECRET")
    );

    dev.zg_as("ann", &["job", "share", &job, "eva", "--stop"])
        .expect_error(2, &["no account eva"]);
    dev.zg_as("ann", &["job", "share", &job, "bob", "--stop"])
        .expect_success();
    dev.zg_as("bob", &["job", "logs", &job])
        .expect_error(3, &["no job"]);
    assert!(
        dev.zg_as("bob", &["events"])
            .text()
            .contains("only ann may change it")
    );
}

#[test]
#[ignore = "ci"]
fn a_personal_worker_runs_only_the_jobs_of_its_owner() {
    as_root!();
    let dev = with_ann_and_bob(&["--no-gateway"]);
    dev.zg_as("bob", &["invite", "storage"])
        .expect_error(1, &["ask an operator"]);
    dev.zg_as("bob", &["invite", "worker"]).expect_success();
    let (invitation, dir) = (
        dev.directory().join("worker.invitation"),
        dev.directory().join("w"),
    );
    let _worker = Process::join("zg-worker", &invitation, &dir);
    let nodes = || dev.zg(&["--json", "node", "list"]).text();
    dev.wait_until("the worker of bob is up", || {
        nodes().contains("\"account\":\"bob\"")
    });

    dev.zg(&["node", "drain", "worker1"]).expect_success();
    assert_eq!(
        dev.zg_as("bob", &["run", "--", "echo", "hello"])
            .expect_success()
            .text(),
        "hello\n"
    );

    let job = dev
        .zg_as("ann", &["--quiet", "submit", "--", "true"])
        .text()
        .trim()
        .to_owned();
    assert_eq!(
        dev.zg_as("bob", &["run", "--", "echo", "again"])
            .expect_success()
            .text(),
        "again\n"
    );
    assert_eq!(dev.job(&job)["state"], "waiting");
    dev.zg(&["node", "undrain", "worker1"]).expect_success();
    dev.expect_finished(&job);
}

#[test]
#[ignore = "ci"]
fn programs_run_as_the_unix_user_of_their_owner() {
    as_root!(Program("/usr/bin/python3"));
    let dev = with_ann_and_bob(&["--no-gateway"]);
    let id = |who: &str| {
        dev.zg_as(who, &["run", "--", "id", "-u"])
            .expect_success()
            .text()
    };
    let (ann, bob, operator) = (
        id("ann"),
        id("bob"),
        dev.zg(&["run", "--", "id", "-u"]).text(),
    );
    assert!(
        ann != bob && ann != operator && bob != operator && operator != "0\n",
        "{ann}{bob}{operator}"
    );

    let name = dev.zg_as(
        "ann",
        &[
            "run",
            "--",
            "/usr/bin/python3",
            "-c",
            "import getpass; print(getpass.getuser())",
        ],
    );
    assert_eq!(
        name.expect_success().text(),
        "ziggurat\n",
        "the id has no entry in the user database"
    );

    // A program can change its inputs, even if they are read-only.
    dev.write("mine", "a\n");
    let edit = [
        "run",
        "--input",
        "mine",
        "--",
        "sh",
        "-c",
        "echo b >> mine; cat mine",
    ];
    assert_eq!(dev.zg_as("ann", &edit).expect_success().text(), "a\nb\n");

    let home = dev.directory().join("home");
    std::fs::create_dir(&home).expect("created");
    let home = home.to_string_lossy().into_owned();
    let write = [
        "run",
        "--cwd",
        &home,
        "--",
        "sh",
        "-c",
        "id -un; touch there",
    ];
    dev.zg_as("ann", &write)
        .expect_error(1, &["ann may not use --cwd", "set-unix-user"]);
    dev.zg_as("ann", &["user", "set-unix-user", "ann", "nobody:65534"])
        .expect_error(1, &["ask an operator"]);
    dev.zg(&["user", "set-unix-user", "ann", "daemon:1"])
        .expect_error(2, &["belong to the system"]);
    dev.zg(&["user", "set-unix-user", "ann", "nobody:65534"])
        .expect_success();

    // Until ann's Unix user owns the directory, her jobs cannot write to it, either directly or
    // with --stdout.
    assert_ne!(dev.zg_as("ann", &write).code, Some(0));
    let output = dev.zg_as(
        "ann",
        &["run", "--stdout", &format!("{home}/log"), "--", "true"],
    );
    assert!(
        output.code == Some(126) && output.stderr.contains("Permission denied"),
        "{output:?}"
    );

    std::os::unix::fs::chown(&home, Some(65_534), None).expect("we are root");
    std::fs::set_permissions(
        dev.directory(),
        std::os::unix::fs::PermissionsExt::from_mode(0o711),
    )
    .expect("it is ours");
    assert_eq!(dev.zg_as("ann", &write).expect_success().text(), "nobody\n");

    dev.zg(&["user", "set-unix-user", "ann", "none"])
        .expect_success();
    assert_eq!(id("ann"), ann);
}

#[test]
#[ignore = "ci"]
fn a_removed_person_has_no_access() {
    as_root!();
    let dev = with_ann_and_bob(&["--no-gateway"]);
    let job = dev
        .zg_as("bob", &["--quiet", "submit", "--", "sleep", "1000"])
        .text()
        .trim()
        .to_owned();
    dev.zg(&["user", "remove", "bob"]).expect_success();
    assert_eq!(dev.job(&job)["state"], "canceled");
    std::fs::remove_file(dev.directory().join("bob.invitation")).expect("removed");
    dev.zg(&["user", "add", "bob"])
        .expect_error(1, &["choose another name"]);
    assert_ne!(dev.zg_as("bob", &["--json", "whoami"]).code, Some(0));
}
