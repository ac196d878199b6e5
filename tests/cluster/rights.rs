//! Checks the owner, the Unix user and the secrets of a job, for each command, caller and owner.

use std::fs;

use serde_json::{Value, json};

use crate::support::{CommandOutput, Dev, Http, typed, worker_of};

/// Prints the user and the secret, and fails, so that there is something to rerun.
const PROBE: &str = "--umask 022 --secret K --shell 'echo $(id -u) $K; exit 1'";

/// An account of the cluster that `with_people` starts.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Person {
    name: &'static str,
    is_operator: bool,
    /// The Unix user ID of the account's jobs that have no host options.
    user_id: u32,
}

const fn person(name: &'static str, is_operator: bool, user_id: u32) -> Person {
    Person {
        name,
        is_operator,
        user_id,
    }
}

/// The first account, another operator, an account with a Unix user, and a plain one. The gateways
/// have the id 70001.
const PEOPLE: [Person; 4] = [
    person("operator", true, 70_000),
    person("olga", true, 70_002),
    person("ann", false, 65_534),
    person("mal", false, 70_004),
];

/// A way to get a new job from an existing one.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Door {
    Resubmit,
    ResubmitFailed,
    ResubmitWithDependents,
    /// The REST call behind the dashboard's “Run failed chunks again”.
    Rest,
    /// The REST call behind its “Submit again”.
    RestChanged,
    /// The owner passes on the job file, and the caller submits it.
    JobFile,
}

/// The identity that a job actually ran with.
#[derive(PartialEq, Debug)]
struct Identity {
    account: String,
    printed: String,
}

impl Person {
    fn identity(self) -> Identity {
        Identity {
            account: self.name.into(),
            printed: format!("{} secret-of-{}\n", self.user_id, self.name),
        }
    }

    fn types(self, dev: &Dev, line: &str) -> CommandOutput {
        by(dev, self.name, line)
    }
}

/// Runs a line of a shell with the login of this account.
fn by(dev: &Dev, name: &str, line: &str) -> CommandOutput {
    let login = match name {
        "operator" => dev.cluster.clone(),
        _ => dev.directory().join(name),
    };
    let login = login.display();
    typed(dev, &format!("set -e; export ZG_CLUSTER={login}; {line}"))
}

fn add_account(dev: &Dev, name: &str) {
    dev.zg(&["user", "add", name]).expect_success();
    dev.zg_as(name, &["login", &format!("{name}.invitation")])
        .expect_success();
}

/// Starts a cluster with `PEOPLE`, each of whom has a secret K.
fn with_people() -> Dev {
    let dev = Dev::with_gateway(1);
    for person in &PEOPLE[1..] {
        add_account(&dev, person.name);
    }
    let line = "zg user set-operator olga; zg user set-unix-user ann nobody:65534";
    by(&dev, "operator", line).expect_success();

    for person in PEOPLE {
        let line = format!("echo secret-of-{} | zg secret set K", person.name);
        person.types(&dev, &line).expect_success();
    }
    dev
}

fn word(output: CommandOutput) -> String {
    output.expect_success().text().trim().to_owned()
}

fn identity_of(dev: &Dev, job: &str) -> Identity {
    let record = dev.wait(job);
    Identity {
        account: record["owner"].as_str().unwrap_or("operator").into(),
        printed: dev.zg(&["logs", job]).text(),
    }
}

/// Returns the number of the new job, or `None` if the caller is refused.
fn go_through(dev: &Dev, door: Door, caller: Person, owner: Person, job: &str) -> Option<String> {
    let arguments = match door {
        Door::Resubmit => format!("job resubmit {job}"),
        Door::ResubmitFailed => format!("job resubmit {job}.failed"),
        Door::ResubmitWithDependents => format!("job resubmit {job}.failed --with-dependents"),
        Door::JobFile => {
            let info = owner.types(dev, &format!("zg --json job info {job}"));
            let mut info: Value = serde_json::from_str(&info.text()).expect("it is JSON");
            // Only the owner can fetch the inherited values.
            info["job"]["spec"]["inherited"] = Value::Null;
            let file = dev.write("copy.json", info["job"]["spec"].to_string());
            format!("submit --file {}", file.display())
        }
        Door::Rest | Door::RestChanged => {
            let http = Http {
                token: word(caller.types(dev, "zg token add")),
                ..Http::of(dev)
            };
            let (call, body) = match door {
                Door::Rest => ("resubmit?state=failed", json!({})),
                _ => ("changed", json!({ "name": "changed" })),
            };
            let reply = http.post(&format!("/api/v1/jobs/{job}/{call}"), &body);
            assert!([201, 403].contains(&reply.status), "{reply:?}");
            return (reply.status == 201).then(|| reply.json()["number"].to_string());
        }
    };

    let output = caller.types(dev, &format!("zg --quiet {arguments}"));
    if output.code != Some(0) {
        output.expect_error(1, &["only"]);
        return None;
    }

    // The first job of a graph follows the graph's own number.
    let number: u64 = word(output).parse().expect("a number");
    Some((number + u64::from(door == Door::ResubmitWithDependents)).to_string())
}

/// Checks one row of the table for all callers and owners.
fn check_door(door: Door) {
    let dev = with_people();
    let mut reruns_of_others = Vec::new();
    // Sharing a job does not share its workspace.
    let files = if door == Door::JobFile {
        "--no-input"
    } else {
        ""
    };

    for owner in PEOPLE {
        let job = word(owner.types(&dev, &format!("zg --quiet submit {files} {PROBE}")));
        let line = format!("zg job share {job} all; zg --quiet submit --after ok:{job} -- true");
        owner.types(&dev, &line).expect_success();
        assert_eq!(identity_of(&dev, &job), owner.identity());

        for caller in PEOPLE {
            let expected = match door {
                Door::JobFile => Some(caller),
                _ => (caller == owner || caller.is_operator).then_some(owner),
            };
            let new = go_through(&dev, door, caller, owner, &job);

            assert_eq!(
                new.map(|new| identity_of(&dev, &new)),
                expected.map(Person::identity),
                "{} reruns the job of {}",
                caller.name,
                owner.name
            );
            if expected.is_some_and(|expected| expected != caller) {
                let text = format!("rerun job {job} of {}", owner.name);
                reruns_of_others.push((caller.name.to_owned(), text));
            }
        }
    }

    let mut audited = Vec::new();
    for event in dev.list(&["events"], "events").iter().rev() {
        let account = event["account"].as_str().unwrap_or("operator");
        let text = event["event"].as_str().expect("it has a text");
        if text.starts_with("rerun") {
            audited.push((account.to_owned(), text.to_owned()));
        }
    }
    assert_eq!(audited, reruns_of_others);
}

#[test]
#[ignore = "ci"]
fn a_resubmitted_job_keeps_its_owner() {
    as_root!();
    check_door(Door::Resubmit);
}

#[test]
#[ignore = "ci"]
fn resubmitted_chunks_keep_their_owner() {
    as_root!();
    check_door(Door::ResubmitFailed);
}

#[test]
#[ignore = "ci"]
fn resubmitted_dependents_keep_their_owner() {
    as_root!();
    check_door(Door::ResubmitWithDependents);
}

#[test]
#[ignore = "ci"]
fn a_job_that_the_dashboard_reruns_keeps_its_owner() {
    as_root!();
    check_door(Door::Rest);
}

#[test]
#[ignore = "ci"]
fn a_job_that_the_dashboard_changes_keeps_its_owner() {
    as_root!();
    check_door(Door::RestChanged);
}

#[test]
#[ignore = "ci"]
fn an_operator_cannot_copy_the_variables_of_another_account() {
    as_root!();
    let dev = with_people();
    let job = word(by(&dev, "mal", "COLOR=red zg --quiet submit -- true"));

    let http = Http::of(&dev);
    let inherited = json!({ "env": ["COLOR"], "values_of": job });
    let copy = json!({ "command": ["printenv"], "inherited": inherited });
    let reply = http.post("/api/v1/jobs", &copy);
    assert_eq!(reply.code(), "not_allowed", "{reply:?}");
}

#[test]
#[ignore = "ci"]
fn a_copy_of_a_job_belongs_to_whoever_submits_it() {
    as_root!();
    check_door(Door::JobFile);
}

#[test]
#[ignore = "ci"]
fn an_operators_rerun_has_the_quotas_and_the_cache_of_the_owner() {
    as_root!();
    let dev = with_people();
    let line = "zg --quiet submit --cache --param n=1-2 --shell 'test {n} = 1'";
    let job = word(by(&dev, "mal", line));
    dev.wait(&job);

    let again = word(by(&dev, "olga", &format!("zg --quiet job resubmit {job}")));
    assert_eq!(dev.wait(&again)["reused"], 1);

    dev.zg(&["user", "quota", "mal", "--jobs", "1"])
        .expect_success();
    by(&dev, "mal", "zg submit --hold -- true").expect_success();
    by(&dev, "olga", &format!("zg job resubmit {job}")).expect_error(1, &["'jobs'", "mal"]);
}

#[test]
#[ignore = "ci"]
fn host_options_give_each_account_its_stated_user_or_are_refused() {
    as_root!();
    let dev = with_people();
    let user_with = |name: &str, option: &str| by(&dev, name, &format!("zg run {option} -- id -u"));

    assert_eq!(word(user_with("operator", "--cwd /")), "0");
    assert_eq!(word(user_with("ann", "--cwd /")), "65534");
    for name in ["olga", "mal"] {
        user_with(name, "--cwd /").expect_error(1, &["--cwd", "zg user set-unix-user"]);
    }
    user_with("olga", "--no-sandbox").expect_error(1, &["zg user set-unix-user olga"]);

    // Root is a user like any other, and needs no other right.
    let line = "zg user set-unix-user mal root:0; zg user set-unix-user operator none";
    by(&dev, "olga", line).expect_success();
    assert_eq!(word(user_with("mal", "")), "0");
    user_with("operator", "--cwd /").expect_error(1, &["zg user set-unix-user operator"]);

    // The setting `starter` does not undo that.
    dev.restart(&["master1"]);
    user_with("operator", "").expect_success();
    user_with("operator", "--cwd /").expect_error(1, &["zg user set-unix-user operator"]);
}

/// Submits `id -u`, and waits until the output of `explain` contains all of `words`. Returns the
/// job.
fn expect_misfit(dev: &Dev, name: &str, options: &str, words: &[&str]) -> String {
    let job = word(by(
        dev,
        name,
        &format!("zg --quiet submit {options} -- id -u"),
    ));
    dev.wait_until("explain names the reason", || {
        let text = dev.zg(&["job", "explain", &job]).text();
        words.iter().all(|word| text.contains(word))
    });

    assert_eq!(dev.job(&job)["state"], "waiting");
    job
}

/// Waits for a job of `expect_misfit`, and returns its user id. Being refused costs no attempt.
fn user_of(dev: &Dev, job: &str) -> String {
    dev.expect_finished(job);
    assert_eq!(dev.chunks(job)[0]["attempt"], 1);
    word(dev.zg(&["logs", job]))
}

#[test]
#[ignore = "ci"]
fn a_job_of_root_waits_for_a_worker_that_allows_root() {
    as_root!();
    let dev = Dev::start(1);
    dev.configure(&["worker1"], |it| it.replace("allow_root = true", ""));

    let job = expect_misfit(&dev, "operator", "--cwd /", &["worker1", "allow_root"]);
    assert_eq!(word(dev.zg(&["run", "--", "id", "-u"])), "70000");

    // A job keeps its user, also when a new load balancer reads it from the masters.
    dev.zg(&["user", "set-unix-user", "operator", "nobody:65534"])
        .expect_success();
    dev.restart(&["loadbalancer1"]);
    assert_eq!(word(dev.zg(&["run", "--", "id", "-u"])), "65534");

    dev.configure(&["worker1"], |it| format!("allow_root = true\n{it}"));
    assert_eq!(user_of(&dev, &job), "0");
}

#[test]
#[ignore = "ci"]
fn a_worker_gives_no_account_the_id_of_one_of_its_users() {
    as_root!();
    let dev = Dev::start(1);
    dev.configure(&["worker1"], |it| format!("user_id_first = 65534\n{it}"));

    let job = expect_misfit(&dev, "operator", "", &["id 65534", "user_id_first"]);

    dev.configure(&["worker1"], |it| it.replace("= 65534", "= 500000"));
    assert_eq!(user_of(&dev, &job), "500000");
}

#[test]
#[ignore = "ci"]
fn a_job_waits_for_a_worker_that_has_its_user() {
    as_root!();
    let dev = Dev::start(1);
    let misfits = [
        ("no-such-user:4321", "", "has no user no-such-user"),
        ("nobody:4321", "", "as id 65534, not 4321"),
        ("nobody:65534", "--no-sandbox", "sandbox only as root"),
    ];

    for (user, options, words) in misfits {
        dev.zg(&["user", "set-unix-user", "operator", user])
            .expect_success();
        expect_misfit(&dev, "operator", options, &[words]);
    }
}

#[test]
#[ignore = "ci"]
fn an_array_runs_on_the_workers_that_can_take_its_user() {
    as_root!();
    let dev = Dev::start(2);
    dev.configure(&["worker1"], |it| it.replace("allow_root = true", ""));

    let job = dev.submit(&["--array", "1-300", "--cwd", "/", "--", "true"]);
    dev.expect_finished(&job);

    let other = &dev.node("worker2")["id"];
    for chunk in dev.chunks(&job) {
        assert_eq!((&chunk["node"], &chunk["attempt"]), (other, &json!(1)));
    }
}

#[test]
#[ignore = "ci"]
fn a_root_worker_without_a_sandbox_serves_only_the_account_that_invited_it() {
    as_root!();
    let dev = Dev::start(1);
    add_account(&dev, "ann");
    dev.configure(&["worker1"], |it| {
        it.replace("allow_root = true", "sandbox = false")
    });

    let waiting = word(by(&dev, "ann", "zg --quiet submit -- true"));
    assert_eq!(word(dev.zg(&["run", "--cwd", "/", "--", "id", "-u"])), "0");
    assert_eq!(dev.job(&waiting)["state"], "waiting");

    let settings = dev.cluster.join("worker1/settings.toml");
    let text = fs::read_to_string(&settings).expect("it has settings");
    fs::write(&settings, format!("trust_all_accounts = true\n{text}")).expect("written");
    dev.signal("worker1", libc::SIGTERM);
    dev.wait_until("it refuses to start", || {
        dev.logs().contains("programs of all accounts as root")
    });
    fs::write(&settings, text).expect("written");
}

#[test]
#[ignore = "ci"]
fn the_rights_of_an_operator_are_granted_and_withdrawn() {
    as_root!();
    let dev = Dev::start(1);
    add_account(&dev, "olga");
    let job = dev.submit(&["--hold", "--", "true"]);
    by(&dev, "olga", "zg user set-operator olga").expect_error(1, &["ask an operator"]);

    dev.zg(&["user", "set-operator", "olga"]).expect_success();
    let line = format!(
        "zg job info {job}; zg user add bob; zg ledger account issue olga '1 ZIG' --as operator"
    );
    by(&dev, "olga", &line).expect_success();
    assert!(word(by(&dev, "olga", "zg whoami")).starts_with("olga, an operator"));

    // The worker belongs to the cluster, and outlives the inviter's operator rights. Her unused
    // invitation does not.
    typed(&dev, "ln -s ../olga olga").expect_success();
    let _worker = worker_of(&dev, "olga");
    dev.zg(&["user", "set-operator", "olga", "false"])
        .expect_success();
    let users = dev.list(&["user", "list"], "users");
    let bob = users.iter().find(|user| user["name"] == "bob");
    assert_eq!(bob.expect("he has an account")["open_invitations"], 0);

    by(&dev, "olga", &format!("zg job info {job}")).expect_error(3, &["no job"]);
    let line = "zg ledger account issue olga '1 ZIG' --as operator";
    by(&dev, "olga", line).expect_error(1, &[]);

    dev.zg(&["user", "remove", "olga"]).expect_success();
    assert_eq!(dev.node("olga-pc")["state"], "up");
    dev.zg(&["user", "set-operator", "operator", "false"])
        .expect_error(1, &["always an operator"]);
}
