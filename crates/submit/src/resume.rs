//! `--resume`: finds the job to go on with, and checks that its finished chunks stand for the same
//! work.

use std::collections::BTreeSet;

use client::escape::printable;
use client::report::{Failure, Notes};
use client::selected::find_chunk;
use client::{Connection, JobDraft, LoadedTable, Resumption, SentChunkFiles};
use wire::job::FilePlace;
use wire::record::JobRecord;
use wire::tree::Tree;
use wire::{ChunkState, EntryKind, ErrorCode, Hash};

use crate::table;

/// Lets `draft` take over the results of the job that `word` selects. An empty word is the newest
/// from the same folder. `chunk_files` has today's files of single chunks.
pub fn resumption(
    connection: &mut Connection,
    notes: &dyn Notes,
    word: &str,
    draft: &JobDraft,
    table: &LoadedTable,
    chunk_files: Option<&Tree<Vec<u8>>>,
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
    if let Some((before, now)) = connection.chunk_files(&definition)?.zip(chunk_files) {
        changed.extend(changed_files(connection, &earlier, &before, now)?);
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
    before: &SentChunkFiles,
    now: &Tree<Vec<u8>>,
) -> Result<Vec<String>, Failure> {
    let mut finished = Vec::new();
    find_chunk(connection, earlier, |chunk| {
        finished.extend((chunk.state == ChunkState::Finished).then_some(chunk.chunk));
        None::<()>
    })?;
    let mut changed = BTreeSet::new();
    for chunk in finished {
        for (place, _) in before.of_chunk(chunk)? {
            let content = |tree: &Tree<Vec<u8>>| {
                tree.find_path(place.key().as_os_str().as_encoded_bytes())
                    .map(|at| hashes_below(tree, at))
            };
            if content(&before.tree) != content(now) {
                let (FilePlace::Inside(path) | FilePlace::Outside(path)) = place;
                changed.insert(printable(path.as_os_str().as_encoded_bytes()));
            }
        }
    }
    Ok(changed.into_iter().collect())
}

/// The hashes of the files at and below an entry, in the order of their paths.
fn hashes_below(tree: &Tree<Vec<u8>>, at: usize) -> Vec<Hash> {
    let entry = &tree.entries()[at];
    match entry.kind() {
        EntryKind::File => vec![entry.hash()],
        EntryKind::Directory => tree
            .children(entry)
            .flat_map(|child| hashes_below(tree, child))
            .collect(),
        EntryKind::Symlink => Vec::new(),
    }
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
