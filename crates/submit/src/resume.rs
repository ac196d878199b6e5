//! `--resume`: finds the job to continue, and checks that its finished chunks did the same work.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use client::escape::printable;
use client::report::{Failure, Notes};
use client::request::Text;
use client::selected::find_chunk;
use client::{
    Connection, JobDraft, LoadedTable, NotResumable, Resumption, SentFiles, first_difference,
};
use wire::job::{FILE_COLUMN, JobSpec, LINE_COLUMN, ObjectList};
use wire::reads::{Access, COUNT_WORD, NUMBER_WORD};
use wire::record::JobRecord;
use wire::{ChunkState, ErrorCode, JobId};

use crate::difference::{changed_input, changed_variables};
use crate::table;
use crate::transfer::Import;

/// Information about a job that resumes another, in addition to its definition.
#[derive(Default)]
pub struct Resuming {
    /// Where `$ZG_CHUNK` and `$ZG_CHUNK_COUNT` were found, for messages.
    pub mentioned: BTreeMap<Access, String>,
    /// The workspace paths of the local files that `--input` names for all chunks.
    pub named: Vec<PathBuf>,
}

/// The job that resumes another, when its files are stored.
pub struct NewJob<'a> {
    pub draft: &'a JobDraft,
    pub files: &'a SentFiles,
    pub objects: &'a ObjectList,
    pub imports: &'a [Import],
    pub named: &'a [PathBuf],
}

/// Lets a new job take over the results of the job that `word` selects. An empty `word` selects the
/// newest job with the same project directory and command.
pub fn resumption(
    connection: &mut Connection,
    notes: &dyn Notes,
    word: &str,
    draft: &JobDraft,
    table: &LoadedTable,
    mentioned: &BTreeMap<Access, String>,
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

    let numbers = numbers_of(&moved, &definition, draft);
    let have_moved = numbers.iter().any(|(before, now)| before != now);
    let fix = if draft.spec.cache.is_some() {
        "Add new rows only at the end, or leave out --resume"
    } else {
        "Add new rows only at the end, or use --cache, which searches only the files that are read"
    };

    let count = earlier.array.count();
    if let Some(place) = mentioned.get(&Access::ChunkCount)
        && count != draft.spec.array.count()
        && !moved.is_empty()
    {
        let why = format!("it had {count} chunks, and {place} may use $ZG_CHUNK_COUNT");
        let fix =
            "Keep the number of chunks. If that is a file which the job does not use, move it away";
        return Err(refused(why).hint(fix));
    }
    let place = mentioned.get(&Access::ChunkNumber).map(String::as_str);
    let place = place.or(has_placeholder(draft).then_some("an option"));
    if let Some(place) = place.filter(|_| have_moved) {
        let why = format!("its rows have different numbers now, and {place} may use the numbers");
        return Err(refused(why).hint(fix));
    }
    if let Some(chunk) = with_other_parent(connection, &definition, draft, &numbers)? {
        let why = format!("chunk {chunk} would get the results of a different row than before");
        return Err(refused(why).hint("Add new rows only at the end, or use --cache"));
    }

    let kept = moved.len();
    let total = draft.spec.array.count();
    notes.note(&format!(
        "zg: resuming job {number}: {kept} of {total} chunks have finished, and keep their results"
    ));

    Ok(Resumption {
        job: draft.job,
        earlier,
        only: None,
        moved: Some(moved),
    })
}

/// Warns if the kept results were produced with different environment variables, options or inputs.
pub fn warn_of_changes(
    connection: &mut Connection,
    notes: &dyn Notes,
    resumed: &Resumption,
    new: &NewJob<'_>,
) -> Result<(), Failure> {
    let Some(moved) = resumed.moved.as_ref().filter(|it| !it.is_empty()) else {
        return Ok(());
    };
    let earlier = connection.definition(&resumed.earlier)?;
    let spec = &new.draft.spec;

    let mut changed = changed_variables(&earlier, new.draft);
    changed.extend(changed_results(connection, &earlier, new)?);
    changed.extend(changed_input(connection, &earlier, new.draft)?);
    if earlier.spec.outputs.patterns != spec.outputs.patterns {
        changed.push("--output".into());
    }
    if earlier.spec.project.is_copy != spec.project.is_copy {
        changed.push("--copy".into());
    }

    if !spec.project.chunk_inputs.is_empty() || !new.named.is_empty() {
        let before = connection.sent_files(&earlier)?;
        let objects = connection.object_list(&earlier)?;
        changed.extend(changed_named_files(&before, new));
        changed.extend(changed_files(&before, new.files, moved)?);
        changed.extend(changed_objects(&objects, new.objects, new.files, moved)?);
    }

    if let Some(first) = changed.first() {
        let others = if changed.len() > 1 {
            format!(" and {} more", changed.len() - 1)
        } else {
            String::new()
        };
        notes.warn(&format!(
            "warning: the kept results were made before {first}{others} changed"
        ));
    }
    warn_of_unsearched(notes, moved, &earlier, new.draft);
    Ok(())
}

/// Warns if the chunk numbers have changed, and an input that exists only on workers might use
/// them.
fn warn_of_unsearched(
    notes: &dyn Notes,
    moved: &BTreeMap<u32, u32>,
    earlier: &JobDraft,
    new: &JobDraft,
) {
    let inputs = &new.spec.inputs;
    let sources = [
        (inputs.image.is_some(), "the image"),
        (inputs.stdin.is_some(), "standard input"),
        (!inputs.uses.is_empty(), "a URL or another job"),
    ];
    let Some((_, unsearched)) = sources.iter().find(|(is_used, _)| *is_used) else {
        return;
    };

    let numbers = numbers_of(moved, earlier, new);
    let variable = if numbers.iter().any(|(before, now)| before != now) {
        NUMBER_WORD
    } else if earlier.spec.array.count() != new.spec.array.count() {
        COUNT_WORD
    } else {
        return;
    };
    notes.warn(&format!(
        "warning: the kept results had a different ${variable}. If a program from {unsearched} uses that, \
         run all chunks again"
    ));
}

/// The earlier and the new number of each kept chunk.
fn numbers_of(moved: &BTreeMap<u32, u32>, earlier: &JobDraft, new: &JobDraft) -> Vec<(u64, u64)> {
    let numbers = moved.iter().map(|(before, now)| {
        (
            earlier.spec.array.number(*before),
            new.spec.array.number(*now),
        )
    });
    numbers.collect()
}

/// True if an argument, an environment variable or a path depends on the number of a chunk.
fn has_placeholder(draft: &JobDraft) -> bool {
    let JobSpec {
        command,
        host,
        table,
        ..
    } = &draft.spec;

    // Without these columns, `-I` stands for the number.
    let columns = table.columns();
    let replaces_cell = columns.contains(&LINE_COLUMN) || columns.contains(&FILE_COLUMN);

    let mut words = command
        .arguments
        .iter()
        .chain(command.chunk_environment.values())
        .chain(
            [&host.cwd, &host.stdout, &host.stderr]
                .into_iter()
                .flatten(),
        );
    command.replace.is_some() && !replaces_cell
        || words.any(|word| Text::from("%{CHUNK").is_in(word))
}

/// The definition of a job whose results are inputs. `None` if that job was removed.
fn parent_of(connection: &mut Connection, job: JobId) -> Result<Option<JobDraft>, Failure> {
    match connection.job_by_id(job) {
        Ok(record) => Ok(Some(connection.definition(&record)?)),
        Err(error) if matches!(error.code(), Ok(ErrorCode::UnknownJob)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The first kept chunk that now depends on a different row of its parent job. `numbers` has the
/// earlier and the new number of each kept chunk.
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

        // Each submission has its own import job, whose table lists the object versions.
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

/// For each shared input in the workspace, the first file whose content has changed.
fn changed_named_files(before: &SentFiles, new: &NewJob<'_>) -> Vec<String> {
    let changed = new.named.iter().filter_map(|path| {
        let contents = [before, new.files].map(|it| it.below(path.as_os_str().as_bytes()));
        let path = first_difference(&contents[0], &contents[1])?;
        Some(printable(path.strip_suffix(b"/").unwrap_or(path)))
    });
    changed.collect()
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
            "you have no job from this directory to resume",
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
