//! The meter, budgets and projects, and what dishonest buyers and sellers can get from a fund.

use ledger::Kind;
use master::core::entry::from_account;
use master::core::state::RequestOutcome;
use proptest::prelude::*;
use serde_json::json;
use wire::change::AccessChange;
use wire::job::{JobPayment, JobSpec};
use wire::result::ChunkResult;
use wire::usage::{Budget, BudgetPeriod, BudgetUnit, DAY_US, HOUR_US, ProjectStep, UsageGroup};
use wire::{ClientKey, Duration, JobId, NodeId, Role};

use crate::interplay::{ANN, Cluster, OF_CLUSTER, SELLERS};
use crate::ledger::name;
use crate::scenario::frames::*;
use crate::scenario::*;

const SECOND_US: u64 = 1_000_000;

impl Cluster {
    /// Has a worker report a run with the given length and exit code.
    fn reports(&mut self, worker: NodeId, job: JobId, chunk: u32, duration_us: u64, code: u8) {
        let result = ChunkResult {
            duration_us,
            ..if code == 0 { a_result() } else { exit(code) }
        };
        let runs = [a_run(chunk, &[result])];
        self.apply(
            if code == 0 {
                succeeded(worker, job, &runs)
            } else {
                failed(worker, job, 1, &runs)
            }
            .frame(),
        );
    }

    /// The hours of each row of the table.
    fn hours(&self, by: UsageGroup) -> Vec<(String, u64)> {
        let rows = self.replica.state.usage.report(by, 0, |_| true);
        rows.into_iter()
            .map(|row| (row.name, row.used.cpus_held_us / HOUR_US))
            .collect()
    }

    fn changes_project(&mut self, step: ProjectStep) -> RequestOutcome {
        self.apply(change_access(AccessChange::ChangeProject {
            name: account("primes"),
            step,
        }))
    }

    fn units(&self, who: &str) -> u64 {
        let ledger = self.replica.state.ledger.as_ref().expect("it has a ledger");
        ledger
            .balances(name(who))
            .map(|(_, balance)| balance.amount as u64)
            .sum()
    }
}

fn rows(rows: &[(&str, u64)]) -> Vec<(String, u64)> {
    rows.iter()
        .map(|(name, hours)| (name.to_string(), *hours))
        .collect()
}

#[test]
fn every_run_is_counted_once_whatever_its_outcome_and_old_days_fold_into_months() {
    let mut cluster = Cluster::new();
    let mut wide = a_spec(3);
    wide.limits.cpus_milli = 2_000;
    cluster.apply(from_account(ANN, &submit(1, J1, &wide)));
    cluster.replica.waited_us += DAY_US;
    for _ in 0..2 {
        cluster.reports(OF_CLUSTER[0], J1, 0, HOUR_US, 0);
        cluster.reports(OF_CLUSTER[0], J1, 1, HOUR_US, 1);
    }
    // The owner cancels and deletes the job before its last run is reported.
    cluster.replica.apply(&[cancel(1, J1, 0, 3), forget(1, J1)]);
    cluster.reports(OF_CLUSTER[1], J1, 2, HOUR_US, 0);
    assert_eq!(cluster.hours(UsageGroup::User), rows(&[("ann", 6)]));
    assert_eq!(
        cluster.hours(UsageGroup::Node),
        rows(&[("worker-21", 4), ("worker-22", 2)])
    );
    assert_eq!(cluster.hours(UsageGroup::Day), rows(&[("1970-01-02", 6)]));
    cluster.replica.waited_us += 100 * DAY_US;
    cluster.tick(1, 0);
    assert_eq!(cluster.hours(UsageGroup::Day), rows(&[("1970-01", 6)]));
}

#[test]
fn a_budget_holds_jobs_until_its_next_period_and_only_members_charge_a_project() {
    let mut cluster = Cluster::new();
    cluster.changes_project(ProjectStep::Create(account("bob")));
    let charged = JobSpec {
        charge: Some(account("primes")),
        ..a_spec(9)
    };
    let refusal = format!(
        "{:?}",
        cluster.apply(from_account(ANN, &submit(1, J1, &charged)))
    );
    assert!(
        refusal.contains("ann is not a member of project primes"),
        "{refusal}"
    );
    cluster.changes_project(ProjectStep::AddMember(account("ann")));
    cluster.apply(from_account(ANN, &submit(1, J1, &charged)));
    cluster.apply(from_account(ANN, &submit(1, J2, &a_spec(9))));
    let budget = Some(Budget {
        limit_us: 2 * HOUR_US,
        period: BudgetPeriod::Day,
    });
    cluster.apply(change_access(AccessChange::SetBudget {
        holder: account("primes"),
        unit: BudgetUnit::Cpu,
        budget,
    }));
    let held = |cluster: &Cluster| [J1, J2].map(|job| cluster.job(job).dispatch_control().is_held);
    cluster.replica.waited_us += 2 * HOUR_US;
    for (chunk, is_held) in [(0, false), (1, true), (2, true)] {
        cluster.reports(OF_CLUSTER[0], J1, chunk, HOUR_US, 0);
        assert_eq!(held(&cluster), [is_held, false]);
    }
    assert_eq!(
        (
            cluster.job(J1).counts().finished,
            cluster.hours(UsageGroup::Project)
        ),
        (3, rows(&[("primes", 3)]))
    );
    cluster.replica.waited_us += DAY_US;
    cluster.tick(1, 0);
    assert_eq!(held(&cluster), [false, false]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// A fund pays a unit for each second. bob is honest, carol claims any time, and dave was never
    /// admitted. The buyer lets programs fail, cancels and deletes jobs, and tries to take back the
    /// fund.
    #[test]
    #[ignore = "ci"]
    fn pay_depends_on_nothing_that_the_other_side_controls(steps in prop::collection::vec(any::<[u8; 3]>(), 1..60)) {
        let mut cluster = Cluster::new();
        let me = "operator";
        cluster.does(me, Kind::IssueToken, json!({"contract":"zgtoken","to":me,"quantity":"100.0000 ZIG"}));
        cluster.does(me, Kind::AddProtocol, json!({
            "title":"Pi", "owner":me, "researcher":me, "fundaccount":me, "fund":"100.0000 ZIG",
            "tokencontract":"zgtoken", "pay":"0.36 ZIG/cpu-hour",
        }));
        for (worker, cpus) in [("bob", 2), ("carol", 1)] {
            cluster.does(me, Kind::RegisterWorker, json!({"worker":worker,"researcher":me,"cpus":cpus}));
        }
        let paid = JobSpec { payment: Some(JobPayment { researcher: account(me), protocol: None }), ..a_spec(9) };
        let mut worked_s = 0;
        for (number, [buyer, seconds, claim]) in (1..).zip(steps) {
            let job = JobId([number; 16]);
            cluster.apply(submit(1, job, &paid));
prop_assert!(cluster.job(job).is_live());
            let duration_us = u64::from(seconds) * SECOND_US;
            cluster.replica.waited_us += duration_us;
            if buyer & 1 == 1 {
                cluster.replica.apply(&[cancel(1, job, 0, 9), forget(1, job)]);
            }
            let deletion = cluster.asks(me, Kind::DeleteProtocol, json!({"owner":me,"researcher":me}));
prop_assert!(deletion.is_err());
            for chunk in 0..2 {
                cluster.reports(SELLERS[0].1, job, chunk, duration_us, buyer & 2);
                cluster.reports(SELLERS[1].1, job, 2 + chunk, u64::MAX >> (claim % 64), 0);
                cluster.reports(SELLERS[2].1, job, 4 + chunk, duration_us, 0);
            }
            worked_s += 2 * u64::from(seconds);
            cluster.apply(cancel(1, job, 0, 9));
        }
        cluster.tick(60, 0b111);
        let passed_s = cluster.replica.state.stamp.0 / SECOND_US;
        prop_assert_eq!((cluster.units("bob"), cluster.units("dave")), (worked_s, 0));
        prop_assert!(cluster.units("carol") <= passed_s, "{} in {passed_s} s", cluster.units("carol"));
    }
}

#[test]
fn a_budget_of_gpus_covers_a_minute_of_each_and_starts_anew_although_it_is_not_used_up() {
    let mut master = crate::ephemeral_workers::add_ann(a_master().build());
    let mut worker = a_node(W1, Role::Worker, 1);
    worker.offer.gpus = 8;
    master.registers(W1_PEER, &worker);
    let budget = Some(Budget {
        limit_us: 250 * SECOND_US,
        period: BudgetPeriod::Day,
    });
    master.receives(
        CLIENT_PEER,
        change_access(AccessChange::SetBudget {
            holder: account("ann"),
            unit: BudgetUnit::Gpu,
            budget,
        }),
    );

    let mut with_gpus = a_spec(9);
    with_gpus.requirements.gpus_milli = 2_000;
    let ann = ClientKey([0xa1; 32]);
    master.receives_from(ann, submit(1, J1, &with_gpus));
    master.receives_from(ann, submit(2, J2, &a_spec(9)));
    let covered = |master: &Scenario| [J1, J2].map(|job| master.core.state().jobs[&job].covered);
    master.wait(Duration::from_secs(80));
    assert_eq!(covered(&master), [Some(2), None]);

    let result = ChunkResult {
        duration_us: 70 * SECOND_US,
        ..a_result()
    };
    master.receives(
        W1_PEER,
        succeeded(W1, J1, &[a_run(0, &[result])]).number(1).frame(),
    );
    master.wait(Duration::from_secs(1));
    assert_eq!(covered(&master), [Some(0), None]);

    master.now.0 += DAY_US;
    master.wait(Duration::from_secs(1));
    assert_eq!(covered(&master), [Some(2), None]);
}
