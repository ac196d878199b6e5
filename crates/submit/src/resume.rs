//! `--resume`: finds the job to go on with, and checks that its finished chunks stand for the same
//! work.

use std::collections::{BTreeMap, BTreeSet};

use client::escape::printable;
use client::report::{Failure, Notes};
use client::request::Text;
use client::selected::find_chunk;
use client::{
    Connection, JobDraft, LoadedTable, NotResumable, Resumption, SentFiles, first_difference,
};
use wire::job::ObjectList;
use wire::record::JobRecord;
use wire::{ChunkState, ErrorCode};

use crate::table;

/// Lets `draft` take over the results of the job that `word` selects. An empty word is the newest
/// from the same folder with the same command. `files` and `objects` are those of `draft`.
pub fn resumption(
    connection: &mut Connection,
    notes: &dyn Notes,
    word: &str,
    draft: &JobDraft,
    table: &LoadedTable,
    files: &SentFiles,
    objects: &ObjectList,
) -> Result<Resumption, Failure> {
    let earlier = if word.is_empty() {
        newest(connection, draft)?
    } else {
        connection.job(word)?
    };
    let number = earlier.number;
    let refused = |why: String| Failure::usage(format!("cannot resume job {number}: {why}"));

    let definition = connection.definition(&earlier)?;
    let earlier_table = connection.load_table(&definition)?;
    if let Some(why) = table::other_columns(&earlier_table, table) {
        return Err(
            refused(why).hint("Use the same columns, or name another job with --resume=JOB")
        );
    }
    match connection.can_resume(&earlier, draft)? {
        Ok(()) | Err(NotResumable::OtherChunks { .. }) => {}
        Err(why) => return Err(refused(why.to_string())),
    }

    let mut moved = table::same_rows(&earlier_table, &earlier.array, table, &draft.spec.array)?;
    let mut finished = BTreeSet::new();
    find_chunk(connection, &earlier, |chunk| {
        finished.extend((chunk.state == ChunkState::Finished).then_some(chunk.chunk));
        None::<()>
    })?;
    moved.retain(|before, _| finished.contains(before));

    let kept = moved.len();
    let total = draft.spec.array.count();
    notes.note(&format!(
        "zg: resuming job {number}: {kept} of {total} chunks have finished, and keep their results"
    ));

    let mut changed = changed_variables(&definition, draft);
    if !draft.spec.project.chunk_inputs.is_empty() {
        let before = connection.sent_files(&definition)?;
        changed.extend(changed_files(&before, files, &moved)?);
        changed.extend(changed_objects(
            &connection.object_list(&definition)?,
            objects,
            files,
            &moved,
        )?);
    }

    let has_number = |(before, now): (&u32, &u32)| {
        earlier.array.number(*before) == draft.spec.array.number(*now)
    };
    if uses_numbers(draft) && !moved.iter().all(has_number) {
        let why = "its rows have other numbers now, and the command uses those".to_owned();
        return Err(refused(why).hint("Add new rows only at the end, or use --cache"));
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
        moved: Some(moved),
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

/// True if the command or an option depends on the number of a chunk. A job that follows another
/// chunk by chunk has its rows, so that does not count.
fn uses_numbers(draft: &JobDraft) -> bool {
    let command = &draft.spec.command;
    let mut words = command
        .arguments
        .iter()
        .chain(command.chunk_environment.values());
    words.any(|word| {
        ["ZG_CHUNK", "%{CHUNK"]
            .iter()
            .any(|it| Text::from(it).is_in(word))
    })
}

/// The inputs of kept chunks whose content differs now.
fn changed_files(
    before: &SentFiles,
    now: &SentFiles,
    moved: &BTreeMap<u32, u32>,
) -> Result<BTreeSet<String>, Failure> {
    let mut changed = BTreeSet::new();
    for (earlier, chunk) in moved {
        let contents = [before.of_chunk(*earlier)?, now.of_chunk(*chunk)?];
        changed.extend(first_difference(&contents[0], &contents[1]).map(printable));
    }
    Ok(changed)
}

/// The URLs of kept chunks that name other objects or versions now.
fn changed_objects(
    before: &ObjectList,
    now: &ObjectList,
    files: &SentFiles,
    moved: &BTreeMap<u32, u32>,
) -> Result<BTreeSet<String>, Failure> {
    let mut changed = BTreeSet::new();
    for chunk in moved.values() {
        for (path, _) in files.paths_of_chunk(*chunk)? {
            let url = path.to_string_lossy();
            if before.by_url.get(&*url) != now.by_url.get(&*url) {
                changed.insert(url.into_owned());
            }
        }
    }
    Ok(changed)
}

fn newest(connection: &mut Connection, draft: &JobDraft) -> Result<JobRecord, Failure> {
    let own = connection.own_account()?;
    let mut jobs = connection.jobs(true)?;
    jobs.retain(|job| job.owner == own && job.num_jobs.is_none() && job.job != draft.job);
    jobs.sort_by_key(|job| std::cmp::Reverse(job.number));

    let mut other = None;
    for job in jobs {
        let command = connection.definition(&job)?.spec.command;
        if command.submit_dir != draft.spec.command.submit_dir {
            continue;
        }
        if command.arguments == draft.spec.command.arguments {
            return Ok(job);
        }
        other.get_or_insert(job);
    }

    let Some(other) = other else {
        let failure = Failure::new(
            ErrorCode::NotFound,
            "you have no job from this folder to resume",
        );
        return Err(
            failure.hint("Run the command without --resume, or name a job with --resume=JOB")
        );
    };
    let number = other.number;
    let command = printable(&other.command);
    let failure = Failure::usage(format!(
        "cannot resume job {number}: its command was '{command}'"
    ));
    Err(failure.hint(format!(
        "To keep its results anyway, write --resume={number}"
    )))
}
