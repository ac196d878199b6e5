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
use wire::{ChunkState, ErrorCode, JobId};

use crate::table;
use crate::transfer::Import;

/// The job that resumes another, before it is submitted.
pub struct NewJob<'a> {
    pub draft: &'a JobDraft,
    pub table: &'a LoadedTable,
    pub files: &'a SentFiles,
    pub objects: &'a ObjectList,
    pub imports: &'a [Import],
    /// True if its command or one of its programs has the word `ZG_CHUNK`.
    pub mentions_numbers: bool,
}

/// Lets a new job take over the results of the one that `word` selects. An empty word is the newest
/// from the same folder with the same command.
pub fn resumption(
    connection: &mut Connection,
    notes: &dyn Notes,
    word: &str,
    new: &NewJob<'_>,
) -> Result<Resumption, Failure> {
    let NewJob {
        draft,
        table,
        files,
        objects,
        ..
    } = *new;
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

    let numbers = Vec::from_iter(
        moved
            .iter()
            .map(|(before, now)| (earlier.array.number(*before), draft.spec.array.number(*now))),
    );
    let have_moved = numbers.iter().any(|(before, now)| before != now);
    if have_moved && (new.mentions_numbers || has_placeholder(draft)) {
        let why = "its rows have other numbers now, and the command or a script uses those";
        return Err(refused(why.into()).hint("Add new rows only at the end, or use --cache"));
    }
    if let Some(chunk) = with_other_parent(connection, &definition, draft, &numbers)? {
        let why = format!("chunk {chunk} would get the results of another row than before");
        return Err(refused(why).hint("Add new rows only at the end, or use --cache"));
    }

    let kept = moved.len();
    let total = draft.spec.array.count();
    notes.note(&format!(
        "zg: resuming job {number}: {kept} of {total} chunks have finished, and keep their results"
    ));

    let mut changed = changed_variables(&definition, draft);
    changed.extend(changed_results(connection, &definition, new)?);

    // These are not searched for the word.
    let inputs = &draft.spec.inputs;
    if have_moved && (inputs.image.or(inputs.stdin).is_some() || !inputs.uses.is_empty()) {
        changed.push("$ZG_CHUNK".into());
    }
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

/// True if a variable depends on the number of a chunk.
fn has_placeholder(draft: &JobDraft) -> bool {
    let command = &draft.spec.command;
    let mut words = command
        .arguments
        .iter()
        .chain(command.chunk_environment.values());
    words.any(|word| Text::from("%{CHUNK").is_in(word))
}

/// The definition of a job whose results are inputs. `None` if it was forgotten.
fn parent_of(connection: &mut Connection, job: JobId) -> Result<Option<JobDraft>, Failure> {
    match connection.job_by_id(job) {
        Ok(record) => Ok(Some(connection.definition(&record)?)),
        Err(error) if matches!(error.code(), Ok(ErrorCode::UnknownJob)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The first kept chunk that follows another row of a job than it did. `numbers` has the earlier and
/// the new number of each.
fn with_other_parent(
    connection: &mut Connection,
    earlier: &JobDraft,
    new: &JobDraft,
    numbers: &[(u64, u64)],
) -> Result<Option<u64>, Failure> {
    for input in new.spec.inputs.results.iter().filter(|it| it.is_same_chunk) {
        let mut inputs = earlier.spec.inputs.results.iter();
        let before = inputs.find(|it| it.is_same_chunk && it.to == input.to);

        let mut tables = Vec::new();
        for job in before.into_iter().chain([input]).map(|it| it.job) {
            if let Some(parent) = parent_of(connection, job)? {
                tables.push(connection.load_table(&parent)?);
            }
        }

        for (before, now) in numbers {
            let is_same = match &tables[..] {
                [one, other] if !other.table.is_empty() => one.row(*before)? == other.row(*now)?,
                _ => before == now,
            };
            if !is_same {
                return Ok(Some(*now));
            }
        }
    }
    Ok(None)
}

/// The jobs and the imported URLs that the new job uses, and the earlier one did not.
fn changed_results(
    connection: &mut Connection,
    earlier: &JobDraft,
    new: &NewJob<'_>,
) -> Result<Vec<String>, Failure> {
    let before = &earlier.spec.inputs.uses;

    let mut changed = Vec::new();
    for job in new
        .draft
        .spec
        .inputs
        .uses
        .iter()
        .filter(|it| !before.contains(it))
    {
        let Some(import) = new.imports.iter().find(|it| it.draft.job == *job) else {
            changed.push(format!(
                "the input from job {}",
                connection.job_by_id(*job)?.number
            ));
            continue;
        };

        // Each submit has an import of its own, whose table has the versions.
        let mut is_known = false;
        for other in before {
            is_known |= parent_of(connection, *other)?.is_some_and(|it| {
                (&it.spec.table, &it.inputs) == (&import.draft.spec.table, &import.draft.inputs)
            });
        }
        changed.extend((!is_known).then(|| import.summary.clone()));
    }
    Ok(changed)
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
