//! The additional steps of `--from`: switches between an earlier build and this one, and a restore
//! at the end.

use super::CURRENT;
use super::machines::{self, LOAD_BALANCERS, MASTERS, Machines, STORAGES, WORKERS};
use crate::{Result, other_builds, output_of, shell};
use fastrand::Rng;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Number of jobs whose chunks are compared after the restore.
const COMPARED_JOBS: usize = 20;

/// The two programs: the one that the cluster runs, and the other one.
pub(super) struct Builds(pub(super) [PathBuf; 2]);

impl Builds {
    /// The cluster begins with the `zg` of `from`, which is a commit or `CURRENT`.
    pub(super) fn prepare(from: &str, programs: &Path) -> Result<Builds> {
        let directory = other_builds::parent()?;
        let copy = |name: &str| {
            let script = r#"mkdir -p "$2"; cp --remove-destination "$1/zg" "$2/$3""#;
            shell(
                script,
                &[
                    &programs.to_string_lossy(),
                    &directory.to_string_lossy(),
                    name,
                ],
            )
            .map(|()| directory.join(name))
        };

        let new = copy("new")?;
        let old = if from == CURRENT {
            copy("old")?
        } else {
            other_builds::of_commit(from)?.join("zg")
        };

        // A suffix makes another build of the same source, without compiling it again.
        if build_of(&old)? == build_of(&new)? {
            shell(
                r#"printf '\nbuild suffix: new' >>"$1""#,
                &[&new.to_string_lossy()],
            )?;
        }
        Ok(Builds([old, new]))
    }

    /// Moves the cluster to the other build, as the manual says. Masters are killed instead of
    /// stopped.
    pub(super) fn switch(&mut self, machines: &mut Machines, random: &mut Rng) -> Result {
        self.0.swap(0, 1);
        let (program, build) = (&self.0[0], build_of(&self.0[0])?);
        let restart = |machines: &mut Machines, name: &str| {
            machines::install(name, program)?;
            machines.signal(&[name], "KILL")?;
            machines.wait_until_complete()
        };
        let mut first = [&MASTERS[..], &[LOAD_BALANCERS[0], STORAGES[0]]].concat();
        random.shuffle(&mut first);
        first
            .into_iter()
            .try_for_each(|name| restart(machines, name))?;
        machines.json(&["cluster", "upgrade"])?;
        let running = machines.json(&["status"])?["status"]["build"].take();
        if running != build {
            return Err(format!(
                "the masters run {running} after the switch to {build}"
            ));
        }
        [LOAD_BALANCERS[1], STORAGES[1]]
            .into_iter()
            .try_for_each(|name| restart(machines, name))?;
        for name in WORKERS {
            machines::install(name, program)?;
        }
        machines
            .json(&["node", "restart", "--all", "--wait"])
            .map(drop)
    }
}

fn build_of(program: &Path) -> Result<String> {
    Ok(
        output_of(Command::new(program).args(["master", "--build"]))?
            .trim()
            .to_owned(),
    )
}

/// A backup, and the jobs that the cluster had acknowledged before it was taken.
pub(super) struct Acknowledged {
    jobs: BTreeMap<u64, Value>,
    chunks: BTreeMap<u64, Value>,
}

fn backup_path() -> String {
    machines::dir()
        .join("backup")
        .to_string_lossy()
        .into_owned()
}

fn jobs(machines: &Machines) -> Result<BTreeMap<u64, Value>> {
    let listed = machines.json(&["job", "list", "--all", "--all-users"])?;
    Ok(listed["jobs"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|job| Some((job["number"].as_u64()?, job.clone())))
        .collect())
}

fn has_ended(job: &Value) -> bool {
    !job["finished_at"].is_null()
}

fn chunks(machines: &Machines, job: u64) -> Result<Value> {
    machines.json(&["chunk", "list", &job.to_string()])
}

impl Acknowledged {
    pub(super) fn back_up(machines: &Machines) -> Result<Self> {
        let jobs = jobs(machines)?;
        let ended = jobs
            .iter()
            .rev()
            .filter(|(_, job)| has_ended(job))
            .take(COMPARED_JOBS);
        let chunks = ended
            .map(|(number, _)| Ok((*number, chunks(machines, *number)?)))
            .collect::<Result<_>>()?;
        machines.json(&["backup", &backup_path()])?;
        Ok(Self { jobs, chunks })
    }

    /// Kills all masters and restores the backup on one. Returns a message for each violated
    /// guarantee.
    pub(super) fn restore(self, machines: &mut Machines, program: &Path) -> Result<Vec<String>> {
        let last_number = jobs(machines)?.into_keys().max().unwrap_or(0);
        machines.remove(&MASTERS)?;
        let mut restore = xtask::isolated_command(program, &machines::dir());
        restore
            .args(["restore", &backup_path(), "--dir"])
            .arg(machines::dir().join(MASTERS[0]));
        output_of(&mut restore)?;
        machines.add(MASTERS[0])?;
        machines.wait_until_complete()?;
        let (restored, mut errors) = (jobs(machines)?, Vec::new());
        if self.chunks.is_empty() {
            errors.push("no job had ended before the backup".to_owned());
        }
        for (number, before) in &self.jobs {
            let after = restored.get(number).unwrap_or(&Value::Null);
            let fields: &[&str] = if has_ended(before) {
                &["id", "state", "chunks", "finished_at"]
            } else {
                &["id"]
            };
            if fields
                .iter()
                .any(|field| before[field].is_null() || before[field] != after[field])
            {
                errors.push(format!(
                    "the restore has changed a job from {before} to {after}"
                ));
            }
        }
        for (number, before) in self.chunks {
            if chunks(machines, number)? != before {
                errors.push(format!(
                    "the restore has changed the chunks of job {number}"
                ));
            }
        }
        let new =
            machines.json(&["submit", "--no-input", "--urgent", "--", "true"])?["job"]["number"]
                .take();
        if new.as_u64().is_none_or(|new| new <= last_number) {
            errors.push(format!(
                "the first job after the restore is job {new}, but job {last_number} existed"
            ));
        }
        errors.extend(
            machines
                .json(&["job", "wait", "--timeout", "60s", &new.to_string()])
                .err(),
        );
        println!(
            "restored {} jobs; the next one was job {new}",
            restored.len()
        );
        errors.truncate(20);
        Ok(errors)
    }
}
