//! Usage, budgets, and projects that pay for the workers of other accounts.

use std::time::Duration;

use node::Clock;
use serde_json::Value;

use crate::support::{Dev, Http, SOON, balance, check_all_lists, shell, worker_of};

fn json(dev: &Dev, line: &str) -> Value {
    serde_json::from_slice(&shell(dev, line).expect_success().stdout).expect("JSON")
}

fn seconds(row: &Value) -> f64 {
    3_600.0
        * row["usage"]["cpu_hours"]
            .as_f64()
            .unwrap_or_else(|| panic!("{row}"))
}

fn money(dev: &Dev, account: &str) -> f64 {
    balance(dev, account)
        .trim_end_matches(" ZIG")
        .parse()
        .expect("a number")
}

/// Waits for the next day if this one is about to end, because budgets start anew at midnight UTC.
fn avoid_midnight() {
    const DAY_S: u64 = 24 * 3_600;
    let left = Duration::from_secs(DAY_S - Clock.wall().0 / 1_000_000 % DAY_S);
    if left < SOON {
        std::thread::sleep(left + Duration::from_secs(1));
    }
}

#[test]
fn usage_needs_no_setup_and_a_budget_is_one_command() {
    rootless!();
    let dev = Dev::with_gateway(1);
    avoid_midnight();

    let started_at = Clock.now();
    shell(
        &dev,
        "add ann; add other; by ann run --cpus 2 --shell 'sleep 1; exit 1'",
    )
    .expect_error(1, &[]);
    let row = json(&dev, "by ann --json usage")["usage"][0].clone();
    let elapsed = Clock.now().since(started_at).as_secs_f64();
    assert!((2.0..2.0 * elapsed).contains(&seconds(&row)), "{row}");
    assert_eq!(
        seconds(&json(&dev, "by ann --json job info last")["job"]),
        seconds(&row)
    );
    assert!(
        Http::of(&dev)
            .get("/api/v1/usage")
            .json()
            .to_string()
            .contains(&row["usage"]["cpu_hours"].to_string())
    );
    assert_eq!(
        json(&dev, "by other --json usage")["usage"],
        serde_json::json!([])
    );

    shell(&dev, "by ann budget set ann 1").expect_error(1, &["operator"]);
    shell(
        &dev,
        "zg budget set ann 0.0001 cpu-hours --per month; by ann submit -- true",
    )
    .expect_success();
    dev.wait_until("the job waits for its budget", || {
        shell(&dev, "by ann job explain last")
            .text()
            .contains("budget")
    });
    shell(&dev, "zg budget remove ann; by ann job wait last").expect_success();

    check_all_lists(&dev);
}

/// A cluster with the account mal and one worker of 2 CPUs and 1000 MiB. It counts runs every
/// second.
fn with_quick_meter(master_settings: &str) -> Dev {
    let dev = Dev::start_with(1, &["--mem", "1000M"]);
    dev.configure(&[&dev.name_of("role", "master")], |settings| {
        format!("{master_settings}\ntimings.meter_ms = 1000\n{settings}")
    });
    shell(&dev, "add mal").expect_success();
    avoid_midnight();
    dev
}

fn submit_as_mal(dev: &Dev, options: &str) -> String {
    let output = shell(dev, &format!("by mal -q submit {options}"));
    output.expect_success().text().trim().to_owned()
}

fn until_running(dev: &Dev, job: &str, count: u64) {
    dev.wait_until(&format!("{count} chunks of job {job} run"), || {
        dev.job(job)["chunks"]["running"] == count
    });
}

fn until_explained(dev: &Dev, job: &str, part: &str) {
    dev.wait_until(part, || {
        dev.zg(&["job", "explain", job]).text().contains(part)
    });
}

#[test]
#[ignore = "ci"]
fn only_members_charge_a_project() {
    as_root!();
    let dev = Dev::with_gateway(1);
    shell(&dev, "add head; add student; by head project add genome").expect_success();
    shell(&dev, "by student run --project head/genome -- true")
        .expect_error(1, &["not a member", "add-member"]);
    shell(&dev, "by student project add-member head/genome student").expect_error(1, &["head"]);
    shell(
        &dev,
        "by head project add-member genome student; by student run --project head/genome -- sleep 1",
    )
    .expect_success();

    shell(&dev, "zg user set-unix-user student nobody:65534").expect_success();
    for account in ["head/genome", "genome"] {
        shell(
            &dev,
            &format!(
                "ZG_CLUSTER=student $(zg slurm links)/sbatch --wait -A {account} -D /usr -o /dev/null --wrap true"
            ),
        )
        .expect_success();
    }
    let rows = json(&dev, "by head --json usage --by project")["usage"].clone();
    assert_eq!(
        (
            &rows[0]["name"],
            &rows[0]["usage"]["chunks_finished"],
            &rows[1]
        ),
        (&"head/genome".into(), &2.into(), &Value::Null)
    );

    check_all_lists(&dev);
}

#[test]
#[ignore = "ci"]
fn an_admitted_worker_is_paid_for_what_it_held_whatever_the_program_does() {
    as_root!();
    let dev = Dev::with_gateway(1);
    shell(&dev, "add eve; add bob; by eve project add primes").expect_success();
    shell(
        &dev,
        "by eve project fund primes '5 ZIG' --pay '36 ZIG/cpu-hour'",
    )
    .expect_success();

    let _worker = worker_of(&dev, "bob");
    shell(&dev, "by eve project admit primes bob/bob-pc")
        .expect_error(3, &["is offered to project eve/primes"]);
    shell(
        &dev,
        "by bob node offer bob-pc --to eve/primes --price '40 ZIG/cpu-hour'",
    )
    .expect_success();
    shell(&dev, "by eve project admit primes bob-pc").expect_error(3, &["OWNER/NAME"]);
    shell(&dev, "by eve project admit primes bob/bob-pc").expect_error(1, &["costs 40.0000"]);
    let admit = "by bob node offer bob-pc --to eve/primes --price '1 ZIG/cpu-hour'; by eve project admit primes bob/bob-pc --cpus 1";
    shell(&dev, &format!("{admit}; zg node drain worker1")).expect_success();

    let run = "by eve run --project primes --array 1-4 --shell 'sleep 0.5; exit 1'";
    assert_ne!(shell(&dev, run).code, Some(0));
    // A hundredth of a ZIG for each second.
    let row = json(&dev, "by eve --json usage --by node")["usage"][0].clone();
    assert!(row["name"] == "bob-pc" && seconds(&row) >= 2.0, "{row}");
    assert!(
        (money(&dev, "bob") - 10.0 - seconds(&row) / 100.0).abs() < 0.0002,
        "{row}"
    );

    let statement = shell(&dev, "by eve ledger statement").text();
    assert!(
        statement.contains("fund of eve/primes") && statement.contains("bob"),
        "{statement}"
    );

    // Her other jobs never run there, and neither do the project's jobs once the worker is
    // dismissed.
    let jobs = "by eve submit -- true; by eve project dismiss primes bob/bob-pc; by eve submit --project primes -- true";
    shell(&dev, &format!("{jobs}; sleep 2")).expect_success();
    let listed = json(&dev, "by eve --json job list")["jobs"].clone();
    assert_eq!(
        listed
            .as_array()
            .expect("a list")
            .iter()
            .filter(|job| job["state"] == "waiting")
            .count(),
        2
    );
    shell(&dev, "zg node undrain worker1; by eve job wait last").expect_success();

    check_all_lists(&dev);
}

#[test]
#[ignore = "ci"]
fn a_buyer_whose_jobs_fail_on_a_sold_worker_ends_only_his_own_admission() {
    as_root!();
    let dev = Dev::start(1);
    shell(&dev, "add ann; add mal; add bob").expect_success();
    let _worker = worker_of(&dev, "bob");
    let admit = "by bob node offer bob-pc
        for who in ann mal; do
            by $who project add of$who
            by $who project fund of$who '5 ZIG' --pay '1 ZIG/cpu-hour'
            by $who project admit of$who bob/bob-pc
        done";
    shell(&dev, admit).expect_success();

    let bob = dev.node("bob-pc")["id"].clone();
    let smear = format!(
        "by mal submit --project ofmal --array 1-12 --wait --shell '[ $ZG_NODE_ID != {bob} ] && sleep 0.3'"
    );
    dev.wait_until("the worker is suspect for mal", || {
        shell(&dev, &smear);
        let project = shell(&dev, "by mal project info ofmal").text();
        project.contains("suspect")
    });

    let project = shell(&dev, "by ann project info ofann")
        .expect_success()
        .text();
    assert!(!project.contains("suspect"), "{project}");
    assert_eq!(dev.node("bob-pc")["is_suspect"], false);
    let run = "zg node drain worker1; by ann run --project ofann -- true; zg ledger audit";
    shell(&dev, run).expect_success();
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn memory_counts_as_its_share_of_a_worker_also_after_it_is_lowered() {
        as_root!();
        let dev = with_quick_meter("");
        shell(
            &dev,
            "zg user quota mal --cpus 1; by mal submit --hold -- true",
        )
        .expect_success();
        for line in [
            "submit --cpus 0.001 --mem 900M -- true",
            "job set last --mem 900M",
        ] {
            shell(&dev, &format!("by mal {line}")).expect_error(1, &["counts as 1.8"]);
        }

        shell(&dev, "zg user quota mal --cpus 2").expect_success();
        let job = submit_as_mal(&dev, "--cpus 0.001 --mem 900M -- sleep 8");
        until_running(&dev, &job, 1);
        let shown = shell(&dev, "by mal whoami").text();
        assert!(shown.contains("1.8"), "{shown}");

        shell(
            &dev,
            "sleep 2; by mal job set last --mem 20M; by mal job wait last",
        )
        .expect_success();
        let counted = seconds(&dev.job(&job));
        assert!(counted >= 1.8 * 8.0, "{counted}");
    }

    #[test]
    #[ignore = "soak"]
    fn a_time_limit_beyond_the_budget_gets_a_warning() {
        as_root!();
        let dev = Dev::start(1);
        shell(
            &dev,
            "add mal; zg budget set mal 1; zg user set-unix-user mal nobody:65534",
        )
        .expect_success();

        for (line, warns) in [
            ("by mal run --time-limit 40m -- true", false),
            ("by mal run --time-limit 40m --cpus 2 -- true", true),
            ("by mal submit --hold --time-limit 30d -- true", true),
            ("by mal job set last --time-limit 1m", false),
            ("by mal job set last --time-limit 365d", true),
            (
                "ZG_CLUSTER=mal $(zg slurm links)/sbatch -H -t 90 --wrap true",
                true,
            ),
        ] {
            let output = shell(&dev, line).expect_success();
            assert_eq!(
                output.stderr.contains("warning: the budget of mal"),
                warns,
                "{line}: {output:?}"
            );
        }
    }

    #[test]
    #[ignore = "soak"]
    fn single_jobs_share_the_budget_of_a_project_with_one_that_cannot_start() {
        as_root!();
        let dev = with_quick_meter("");
        // 16.2 seconds cover the next minute of two such chunks.
        shell(&dev, "by mal project add p; zg budget set mal/p 0.0045").expect_success();
        let small = "--project p --cpus 0.1 --mem 20M";
        submit_as_mal(
            &dev,
            &format!("{small} --array 1-999 --require absent --wait-for-workers -- true"),
        );
        let jobs = [(); 6].map(|()| submit_as_mal(&dev, &format!("{small} -- sleep 1000")));

        let running = || {
            jobs.iter()
                .filter(|job| dev.job(job)["state"] == "running")
                .count()
        };
        dev.wait_until("two run", || running() >= 2);
        until_explained(&dev, &jobs[5], "mal/p does not cover the next minute");
        assert_eq!(running(), 2);

        shell(&dev, "zg budget remove mal/p").expect_success();
        dev.wait_until("all run", || running() == 6);
    }

    #[test]
    #[ignore = "soak"]
    fn chunks_that_exceed_a_budget_are_stopped_with_their_grace_and_held() {
        as_root!();
        let dev = with_quick_meter("budget_stop_percent = 200");
        let job = submit_as_mal(
            &dev,
            "--shell 'trap \"sleep 1; echo saved; exit 0\" TERM; sleep 1000 & wait'",
        );
        until_running(&dev, &job, 1);

        // 7.2 seconds.
        shell(&dev, "zg budget set mal 0.002").expect_success();
        let waiting = submit_as_mal(&dev, "-- true");
        until_explained(&dev, &waiting, "is used up");
        let refused = shell(&dev, &format!("by mal job shell {job} -- true"));
        assert!(
            refused.stderr.contains("no new command starts"),
            "{refused:?}"
        );

        until_explained(&dev, &job, "exceeded a budget");
        let counted = seconds(&dev.job(&job));
        assert!((14.4..25.0).contains(&counted), "{counted}");
        dev.wait_until("its last words are stored", || {
            dev.zg(&["job", "logs", &job, "--attempt", "1"])
                .text()
                .contains("saved")
        });

        shell(&dev, "zg budget set mal 1").expect_success();
        dev.expect_finished(&waiting);
        assert_eq!(dev.job(&job)["chunks"]["waiting"], 1);
        shell(&dev, &format!("by mal job release {job}")).expect_success();
        until_running(&dev, &job, 1);
    }

    #[test]
    #[ignore = "soak"]
    fn chunks_stop_and_wait_when_their_fund_runs_low() {
        as_root!();
        let dev = Dev::with_gateway(1);

        // The fund pays for 65 seconds.
        let fund = "add poor; by poor project add small; by poor project fund small '0.65 ZIG' --pay '36 ZIG/cpu-hour'";
        let job = shell(
            &dev,
            &format!("{{ {fund}; }} >&2; by poor -q submit --project small -- sleep 1000"),
        )
        .expect_success()
        .text();
        let counts = |state: &str| dev.job(job.trim())["chunks"][state] == 1;
        dev.wait_until("it runs", || counts("running"));
        dev.wait_until("it is stopped", || !counts("running"));
        let explained = dev.zg(&["job", "explain", job.trim()]).text();
        assert!(explained.contains("fund"), "{explained}");
        shell(&dev, "by poor project fund small '2 ZIG'").expect_success();
        dev.wait_until("it runs again", || counts("running"));
        shell(&dev, "by poor job cancel last; zg ledger audit").expect_success();

        check_all_lists(&dev);
    }
}
