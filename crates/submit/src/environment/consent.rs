//! Decides whether the environment variables that look secret are sent, by the user's answers.
//!
//! Such a variable is never sent or dropped silently. The exception is a cluster that is all on this
//! computer: it gets them without a question, and then keeps their job from every other machine.

use std::collections::BTreeSet;
use std::env;
use std::ffi::OsString;

use client::Connection;
use client::escape::{printable, quoted};
use client::report::{Failure, Notes};
use client::request::OnlyOn;
use node::HostAddress;
use node::file_systems::MountTable;
use wire::Role;
use wire::change::JobStep;
use wire::file_systems::Machine;
use wire::job::JobSpec;
use wire::record::NodeRecord;

use super::secret::looks_secret;
use crate::workspace::{Rule, UserRules};

/// The environment variable that answers for all names without a rule.
const ANSWER_VARIABLE: &str = "ZG_SECRET_ENV";

/// What to do with the variables of a job that look secret.
#[derive(Default)]
pub(crate) struct Consent {
    pub withheld: BTreeSet<String>,
    /// Names the withheld variables that the user has never named.
    pub note: Option<String>,
    pub only_on: Option<OnlyOn>,
}

/// Decides for those variables that look secret or have a rule, and asks the user if necessary.
/// Fails if nobody can be asked.
pub(crate) fn decide(
    connection: &mut Connection,
    notes: &dyn Notes,
    variables: &[(OsString, OsString)],
) -> Result<Consent, Failure> {
    let mut rules = UserRules::of_cluster(&connection.cluster().dir)?;
    let mut names = BTreeSet::new();
    for (name, value) in variables {
        let name = name.to_string_lossy();
        if is_named(&rules, &name) || looks_secret(&name, &value.to_string_lossy()) {
            names.insert(name.into_owned());
        }
    }

    let mut consent = Consent::default();
    let unsettled = with_rule(&rules, &names, Rule::Ask)?;
    if !unsettled.is_empty() {
        let computer = MountTable::read().machine();
        if is_all_on(connection, &computer)? {
            consent.only_on = Some(OnlyOn {
                host_name: computer.host_name,
                machine_id: computer.machine_id,
                because_of: unsettled,
            });
        } else if ask(notes, &unsettled, &mut rules) {
            save(connection, &rules)?;
        } else {
            return Err(refusal(&unsettled));
        }
    }

    consent.withheld = with_rule(&rules, &names, Rule::Hide)?;
    let mut unnamed = consent.withheld.clone();
    unnamed.retain(|name| !is_named(&rules, name));
    consent.note = unnamed.first().map(|first| {
        format!(
            "withholding the variables that look secret: {}. To settle one: zg allow --env {} [--hide]",
            shown(&unnamed),
            quoted(first)
        )
    });
    Ok(consent)
}

/// Returns true if a variable has a rule other than `*`, which stands for those that look secret.
fn is_named(rules: &UserRules, name: &str) -> bool {
    let mut patterns = rules.variables.keys();
    patterns.any(|pattern| pattern != "*" && job::matches_name(pattern, name))
}

/// Asks about the new names of this shell ahead of the first job, if there is a terminal.
pub fn ask_early(connection: &mut Connection, notes: &dyn Notes) {
    // Without an answer, the first submission asks or is refused.
    let _ = decide(
        connection,
        notes,
        &super::portable_variables(&env::vars_os().collect()),
    );
}

/// Saves the rules, and lets the jobs whose variables they allow run on other machines.
pub fn save(connection: &mut Connection, rules: &UserRules) -> Result<(), Failure> {
    rules.save()?;

    for job in connection.jobs(false)? {
        if job.control.is_local && is_allowed(rules, &connection.definition(&job)?.spec)? {
            connection.change_job(job.job, JobStep::AllowOtherMachines)?;
        }
    }
    Ok(())
}

/// Returns true if the user allows all variables that keep a job on this computer.
pub fn is_allowed(rules: &UserRules, spec: &JobSpec) -> Result<bool, Failure> {
    let names = &spec.command.inherited.unsettled;
    Ok(with_rule(rules, names, Rule::Send)? == *names)
}

/// The names that have this rule. `Rule::Ask` is the default.
fn with_rule(
    rules: &UserRules,
    names: &BTreeSet<String>,
    rule: Rule,
) -> Result<BTreeSet<String>, Failure> {
    let default = match env::var(ANSWER_VARIABLE).unwrap_or_default().as_str() {
        "" => Rule::Ask,
        "send" => Rule::Send,
        "hide" => Rule::Hide,
        other => {
            let message = format!("{ANSWER_VARIABLE} is '{other}', but must be send or hide");
            return Err(Failure::usage(message));
        }
    };

    let has_rule = |name: &&String| rules.of_variable(name).unwrap_or(default) == rule;
    Ok(names.iter().filter(has_rule).cloned().collect())
}

/// Returns true if the cluster has one account, no allocator, and all its nodes on this computer.
fn is_all_on(connection: &mut Connection, computer: &Machine) -> Result<bool, Failure> {
    let is_own_host =
        |host: &str| host == computer.host_name || computer.addresses.iter().any(|it| it == host);
    let is_here = |node: &NodeRecord| match node.role {
        Role::Worker => node.has_left || node.offer.machine.name() == computer.name(),
        _ => {
            let address = HostAddress::split(&node.endpoint);
            node::is_loopback(&node.endpoint)
                || address.is_some_and(|it| it.hosts().any(is_own_host))
        }
    };

    Ok(connection.cluster().via.is_direct()
        && connection.nodes()?.iter().all(is_here)
        && connection.is_only_user()?
        && connection.allocators(None)?.is_empty())
}

/// Adds the user's answer to `rules`. Returns false if there is none.
fn ask(notes: &dyn Notes, names: &BTreeSet<String>, rules: &mut UserRules) -> bool {
    let question = format!(
        "These environment variables look secret: {}. Send them with your jobs on this cluster? \
         [all, none, or the names to send]",
        shown(names)
    );

    while let Some(reply) = notes.ask(&question) {
        let typed = reply.replace(',', " ");
        let sent = match typed.trim() {
            "all" | "yes" | "y" => names.clone(),
            "none" | "no" | "n" => BTreeSet::new(),
            "" => continue,
            typed => typed.split_whitespace().map(str::to_owned).collect(),
        };
        if !sent.is_subset(names) {
            continue;
        }

        for name in names {
            let rule = if sent.contains(name) {
                Rule::Send
            } else {
                Rule::Hide
            };
            rules.variables.insert(name.clone(), rule);
        }
        return true;
    }
    false
}

fn refusal(names: &BTreeSet<String>) -> Failure {
    let first = names.first().map(quoted).unwrap_or_default();
    Failure::usage(format!(
        "these environment variables look secret, and zg cannot ask here whether jobs get them: {}",
        shown(names)
    ))
    .hint(format!(
        "\n  To withhold all such variables, now and later: zg allow --env '*' --hide\
         \n  To send them all, leave out --hide. To send one: zg allow --env {first}\
         \n  In CI, set {ANSWER_VARIABLE}=hide or {ANSWER_VARIABLE}=send"
    ))
}

fn shown(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(|name| printable(name.as_bytes()))).join(", ")
}
