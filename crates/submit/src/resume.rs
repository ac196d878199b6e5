//! `--resume`: finds the job to go on with, and checks that its finished chunks stand for the same
//! work.

use std::collections::BTreeSet;

use client::escape::printable;
use client::report::{Failure, Notes};
use client::selected::find_chunk;
use client::{Connection, JobDraft, LoadedTable, Resumption, SentFiles, first_difference};
use wire::record::JobRecord;
use wire::{ChunkState, ErrorCode};

use crate::table;

/// Lets `draft` take over the results of the job that `word` selects. An empty word is the newest
/// from the same folder. `files` are those of `draft`.
pub fn resumption(
    connection: &mut Connection,
    notes: &dyn Notes,
    word: &str,
    draft: &JobDraft,
    table: &LoadedTable,
    files: &SentFiles,
) -> Result<Resumption, Failure> {
    let earlier = if word.is_empty() {
        newest(connection, draft)?
    } else {
        connection.job(word)?
    };
    let number = earlier.number;
    let refused = |why: String| Failure::usage(format!("cannot resume job {number}: {why}"));

    let definition = connection.definition(&earlier)?;
    if let Some(why) = table::difference(&connection.load_table(&definition)?, table)? {
        return Err(refused(why).hint("Use the same table, or name another job with --resume=JOB"));
    }
    connection
        .can_resume(&earlier, draft)?
        .map_err(|why| refused(why.to_string()))?;
    // The newest job may be the next step of the work, with the same table.
    if word.is_empty() && definition.spec.command.arguments != draft.spec.command.arguments {
        let hint = format!("To keep its results anyway, write --resume={number}");
        return Err(
            refused(format!("its command was '{}'", printable(&earlier.command))).hint(hint),
        );
    }

    let kept = earlier.counts.finished;
    let total = earlier.counts.total();
    notes.note(&format!(
        "zg: resuming job {number}: {kept} of {total} chunks have finished, and keep their results"
    ));

    let mut changed = changed_variables(&definition, draft);
    if !draft.spec.project.chunk_inputs.is_empty() {
        let before = connection.sent_files(&definition)?;
        changed.extend(changed_files(connection, &earlier, &before, files)?);
    }
    if let Some(first) = changed.first().filter(|_| kept > 0) {
        let others = if changed.len() > 1 {
            format!(" and {} more", changed.len() - 1)
        } else {
            String::new()
        };
        notes.warn(&format!(
            "warning: the kept results were made before {first}{others} changed"
        ));
    }

    Ok(Resumption {
        job: draft.job,
        earlier,
        only: None,
    })
}

pub fn changed_variables(earlier: &JobDraft, new: &JobDraft) -> Vec<String> {
    let [before, now] = [earlier, new].map(|draft| &draft.spec.command.environment);
    let names: BTreeSet<&Vec<u8>> = before.keys().chain(now.keys()).collect();
    names
        .into_iter()
        .filter(|name| before.get(*name) != now.get(*name) && !wire::variables::is_ours(name))
        .map(|name| format!("${}", printable(name)))
        .collect()
}

/// The inputs of finished chunks whose content differs now.
fn changed_files(
    connection: &mut Connection,
    earlier: &JobRecord,
    before: &SentFiles,
    now: &SentFiles,
) -> Result<Vec<String>, Failure> {
    let mut finished = Vec::new();
    find_chunk(connection, earlier, |chunk| {
        finished.extend((chunk.state == ChunkState::Finished).then_some(chunk.chunk));
        None::<()>
    })?;

    let mut changed = BTreeSet::new();
    for chunk in finished {
        let contents = [before.of_chunk(chunk)?, now.of_chunk(chunk)?];
        changed.extend(first_difference(&contents[0], &contents[1]).map(printable));
    }
    Ok(changed.into_iter().collect())
}

fn newest(connection: &mut Connection, draft: &JobDraft) -> Result<JobRecord, Failure> {
    let own = connection.own_account()?;
    let mut jobs = connection.jobs(true)?;
    jobs.retain(|job| job.owner == own && job.num_jobs.is_none() && job.job != draft.job);
    jobs.sort_by_key(|job| std::cmp::Reverse(job.number));
    for job in jobs {
        if connection.definition(&job)?.spec.command.submit_dir == draft.spec.command.submit_dir {
            return Ok(job);
        }
    }
    let hint = "Run the command without --resume, or name a job with --resume=JOB";
    Err(Failure::new(
        ErrorCode::NotFound,
        "you have no job from this folder to resume",
    )
    .hint(hint))
}
