//! Finds the studies that the jobs of a submission continue.

use std::collections::BTreeSet;
use std::fmt::Display;

use client::escape::printable;
use client::report::{Failure, Notes, title_of};
use client::study::{OldValues, StudyJob};
use client::{Connection, GraphDraft, JobDraft, NotResumable};
use wire::record::JobRecord;

use super::{Fingerprints, Resume};

/// The study that a new job continues.
pub(super) struct EarlierStudy {
    /// The jobs, newest first.
    pub jobs: Vec<EarlierJob>,
    /// The old values of all columns that were added, including those of the new job.
    pub old_values: OldValues,
    /// True if the new command differs only in that it passes the new columns.
    pub extends_command: bool,
}

pub(super) struct EarlierJob {
    pub of_study: StudyJob,
    pub draft: JobDraft,
    pub fingerprints: Fingerprints,
}

/// Why a new job does not take over the results of an earlier one.
#[derive(Debug, thiserror::Error)]
pub(super) enum Mismatch {
    #[error("there is no earlier job")]
    NoJob,
    #[error(transparent)]
    NotResumable(#[from] NotResumable),
    #[error("its columns are [{before}], but now they are [{now}]")]
    Columns { before: String, now: String },
    #[error("it has no column {0}. State the value that its rows had: --old-value {0}=VALUE")]
    NewColumn(String),
    #[error("its command has changed")]
    Command,
}

/// Returns the study that each job of `graph` continues. A job without a name gets that of its
/// study.
pub(super) fn find(
    connection: &mut Connection,
    notes: &dyn Notes,
    resume: &Resume,
    graph: &mut GraphDraft,
) -> Result<Vec<Result<EarlierStudy, Mismatch>>, Failure> {
    let word = resume.job.as_deref();
    let is_single = graph.jobs.len() == 1;
    let found = match word {
        Some(word) if is_single => Some(connection.job(word)?),
        Some(word) => Some(connection.job_or_graph(word)?),
        None if is_single => newest_job(connection, graph, &resume.old_values)?,
        None => newest_graph(connection, graph)?,
    };
    let Some(found) = found else {
        notes.note("zg: --resume found no earlier job, so there is nothing to keep");
        return Ok(graph.jobs.iter().map(|_| Err(Mismatch::NoJob)).collect());
    };

    if let [new] = &mut graph.jobs[..] {
        if new.spec.name.is_empty() && graph.name.is_empty() {
            new.spec.name.clone_from(&found.name);
        }
        let study = pair(connection, &found, new, resume, true)?;
        return Ok(vec![Ok(study.map_err(|why| refused(&found, why))?)]);
    }

    // Jobs with the same name, or without one, are paired in order.
    let mut unpaired = connection.jobs_in(&found)?;
    let mut studies = Vec::new();
    for new in &graph.jobs {
        let Some(position) = unpaired.iter().position(|job| job.name == new.spec.name) else {
            studies.push(Err(Mismatch::NoJob));
            continue;
        };
        let record = unpaired.remove(position);
        let study = pair(connection, &record, new, resume, word.is_some())?;
        if let Err(why) = &study {
            notes.note(&format!(
                "zg: not resuming job {}: {why}",
                title_of(&record)
            ));
        }
        studies.push(study);
    }
    Ok(studies)
}

/// Reads the study of `record` if `new` can continue it. The inner error says why it cannot.
fn pair(
    connection: &mut Connection,
    record: &JobRecord,
    new: &JobDraft,
    resume: &Resume,
    allows_other_command: bool,
) -> Result<Result<EarlierStudy, Mismatch>, Failure> {
    if record.owner != connection.own_account()? {
        return Err(refused(record, NotResumable::OtherOwner));
    }
    if new.spec.redundancy.is_some() {
        return Ok(Err(NotResumable::Redundant.into()));
    }

    let draft = connection.definition(record)?;
    let before = draft.spec.table.columns();
    let now = new.spec.table.columns();
    if before.is_empty() != now.is_empty() || before.iter().any(|column| !now.contains(column)) {
        let [before, now] = [before, now].map(|columns| columns.join(", "));
        return Ok(Err(Mismatch::Columns { before, now }));
    }

    let mut added = OldValues::new();
    for column in now.into_iter().filter(|column| !before.contains(column)) {
        match resume.old_values.get(column) {
            Some(value) => added.insert(column.into(), value.clone()),
            None => return Ok(Err(Mismatch::NewColumn(printable(column.as_bytes())))),
        };
    }
    let extends_command = !added.is_empty()
        && extends(
            &new.spec.command.arguments,
            &draft.spec.command.arguments,
            &added,
        );
    if !allows_other_command
        && !extends_command
        && draft.spec.command.arguments != new.spec.command.arguments
    {
        return Ok(Err(Mismatch::Command));
    }

    let mut jobs = Vec::new();
    let mut newest = Some(draft);
    for of_study in connection.study(record, &added)? {
        let draft = newest
            .take()
            .map_or_else(|| connection.definition(&of_study.record), Ok)?;
        jobs.push(EarlierJob {
            fingerprints: Fingerprints::load(connection, &draft)?,
            of_study,
            draft,
        });
    }

    added.extend(jobs[0].of_study.kept.study.old_values.clone());
    Ok(Ok(EarlierStudy {
        jobs,
        old_values: added,
        extends_command,
    }))
}

/// True if the command `new` is `old` with the placeholders of the `added` columns. Each either
/// replaces its old value, or is a further word, which may follow an option.
fn extends(new: &[Vec<u8>], old: &[Vec<u8>], added: &OldValues) -> bool {
    let words = |arguments: &[Vec<u8>]| {
        let line = arguments.join(&b' ');
        Vec::from_iter(line.split(u8::is_ascii_whitespace).map(Vec::from))
    };
    let with_old_values = |word: &Vec<u8>| {
        added.iter().fold(word.clone(), |word, (column, value)| {
            job::replace(&word, format!("{{{column}}}").as_bytes(), value).into()
        })
    };

    let new = words(new);
    let mut old = words(old).into_iter().peekable();
    for (position, word) in new.iter().enumerate() {
        let passes_column = |word: &Vec<u8>| with_old_values(word) != *word;
        let is_added = passes_column(word)
            || word.starts_with(b"-") && new.get(position + 1).is_some_and(passes_column);
        if old.next_if_eq(&with_old_values(word)).is_none() && !is_added {
            return false;
        }
    }
    old.next().is_none()
}

fn refused(job: &JobRecord, why: impl Display) -> Failure {
    Failure::usage(format!("cannot resume job {}: {why}", job.number))
}

/// The jobs and graphs of this account, newest first.
fn own_jobs(connection: &mut Connection) -> Result<Vec<JobRecord>, Failure> {
    let mut jobs = connection.jobs(true)?;
    jobs.sort_by_key(|job| std::cmp::Reverse(job.number));
    Ok(jobs)
}

/// The newest job from this directory with the same name, or else with the same command. Jobs with
/// two different names are two studies.
fn newest_job(
    connection: &mut Connection,
    graph: &GraphDraft,
    old_values: &OldValues,
) -> Result<Option<JobRecord>, Failure> {
    let new = &graph.jobs[0];
    let name = if new.spec.name.is_empty() {
        &graph.name
    } else {
        &new.spec.name
    };
    let line = new.spec.command.arguments.join(&b' ');

    let mut candidates = own_jobs(connection)?;
    let is_namesake = |job: &JobRecord| !name.is_empty() && job.name == *name;
    candidates.retain(|job| {
        // A record has only the beginning of its command.
        let may_match = (name.is_empty() || job.name.is_empty())
            && (line.starts_with(&job.command) || !old_values.is_empty());
        job.num_jobs.is_none() && job.job != new.job && (is_namesake(job) || may_match)
    });
    candidates.sort_by_key(|job| !is_namesake(job));

    for job in candidates {
        let command = connection.definition(&job)?.spec.command;
        if command.submit_dir == new.spec.command.submit_dir
            && (is_namesake(&job)
                || command.arguments == new.spec.command.arguments
                || !old_values.is_empty()
                    && extends(&new.spec.command.arguments, &command.arguments, old_values))
        {
            return Ok(Some(job));
        }
    }
    Ok(None)
}

/// The newest graph from this directory with the same name, or whose jobs have the same names.
fn newest_graph(
    connection: &mut Connection,
    new: &GraphDraft,
) -> Result<Option<JobRecord>, Failure> {
    let names = BTreeSet::from_iter(new.jobs.iter().map(|job| &job.spec.name));
    let has_names = names.iter().all(|name| !name.is_empty());

    for graph in own_jobs(connection)? {
        if graph.num_jobs.is_none() || graph.job == new.graph {
            continue;
        }
        let jobs = connection.jobs_in(&graph)?;
        let has_same_jobs = has_names && names == jobs.iter().map(|job| &job.name).collect();
        let Some(first) = jobs
            .first()
            .filter(|_| graph.name == new.name || has_same_jobs)
        else {
            continue;
        };

        let directory = connection.definition(first)?.spec.command.submit_dir;
        if directory == new.jobs[0].spec.command.submit_dir {
            return Ok(Some(graph));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_value_explains_only_the_words_of_its_column() {
        let added = OldValues::from([("seed".into(), b"1".to_vec())]);
        let extends = |new: &str, old: &str| extends(&[new.into()], &[old.into()], &added);

        assert!(extends("fit --seed {seed} {lr}", "fit {lr}"));
        assert!(extends("fit --seed={seed} {lr}", "fit --seed=1 {lr}"));
        assert!(!extends("fit --seed {seed}", "fit --seed 2"));
        assert!(!extends("fit -n 50 {seed}", "fit -n 10 1"));
        assert!(!extends("fit --fast --seed {seed}", "fit"));
    }
}
