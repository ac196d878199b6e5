//! `--input job:JOB`: turns the existing results of a job into inputs.

use std::collections::{BTreeMap, BTreeSet};

use client::escape::printable;
use client::report::{Failure, Notes};
use client::request::FutureResults;
use client::selected::{not_finished, result_pages};
use client::{Connection, PartialOutputChoice, ResultEntry, ResultSelector, Staged, directory_of};
use content::PathPattern;
use wire::limit::INPUTS_MAX;
use wire::record::JobRecord;
use wire::workspace::is_outside_result;
use wire::{EntryKind, ErrorCode};

/// Maximum number of chunks whose results the client lists itself. For a larger array, the worker
/// lists the results when a program accesses them.
const LISTED_MAX: u64 = 1_000;

/// Maximum number of result directories placed directly in the working directory. Each is a
/// separate input.
const DIRECTORIES_HERE_MAX: usize = 100;

/// A stored input, and the path at which the program finds it.
pub struct PlacedInput {
    pub staged: Staged,
    pub path: Vec<u8>,
    /// See `Input::modified_ns`.
    pub modified_ns: Option<u64>,
}

impl PlacedInput {
    pub fn new(staged: Staged, path: Vec<u8>) -> Self {
        Self {
            staged,
            path,
            modified_ns: None,
        }
    }

    /// Creates the input for a result file, which keeps its modification time.
    fn of_file(
        connection: &mut Connection,
        file: &ResultEntry,
        path: Vec<u8>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            staged: connection.result_as_input(file)?,
            path,
            modified_ns: Some(file.entry.modified_ns),
        })
    }
}

/// The existing results that `--input job:RESULTS[:DST]` selects.
pub fn as_inputs(
    connection: &mut Connection,
    notes: &dyn Notes,
    job: &JobRecord,
    wanted: &FutureResults<'_>,
) -> Result<Vec<PlacedInput>, Failure> {
    let chunks = wanted
        .chunk
        .filter(|_| !wanted.is_partial)
        .map(|chunks| format!(".{chunks}"))
        .unwrap_or_default();
    let selector = format!("{}{chunks}/{}", job.number, wanted.path).parse();
    let results: &ResultSelector =
        &selector.map_err(|error: client::ParseError| Failure::usage(error.to_string()))?;
    let is_here = matches!(wanted.target, Some("." | "./"));

    let is_whole = results.pattern.is_none() && results.chunks.chunks.is_none();
    if is_whole
        && !is_here
        && job.counts.total() > LISTED_MAX
        && job.counts.finished == job.counts.total()
        && let Some(staged) = connection.refer_to_results(job)?
    {
        let path = target_path(wanted.target).unwrap_or_else(|| directory_of(job));
        return Ok(vec![PlacedInput::new(staged, path)]);
    }

    let option = format!("--input job:{}", wanted.word);
    let found = list(connection, &option, job, results, wanted.is_partial)?;
    let lacks_name =
        wanted.target.is_none() && results.pattern.is_some() && own_name(results).is_none();
    if is_here || lacks_name {
        return place_here(connection, notes, &option, &found);
    }

    refuse_symlinks(&option, job, &found)?;
    let input = as_one_input(connection, job, results, wanted.target, found)?;
    Ok(vec![input])
}

fn target_path(target: Option<&str>) -> Option<Vec<u8>> {
    Some(target?.trim_end_matches('/').as_bytes().to_vec())
}

/// The last name in the selector's pattern, unless it has a wildcard.
fn own_name(results: &ResultSelector) -> Option<Vec<u8>> {
    let last = results.pattern.as_ref()?.as_str().rsplit('/').next()?;
    // The last slash may be inside braces, as in `{d/a,b}.txt`.
    let is_plain =
        !results.has_wildcard() || !PathPattern::has_wildcard(last) && !last.contains('}');
    is_plain.then(|| last.as_bytes().to_vec())
}

/// Lists the selected results. Fails if there are none, or if some are missing.
fn list(
    connection: &mut Connection,
    option: &str,
    job: &JobRecord,
    results: &ResultSelector,
    is_partial: bool,
) -> Result<Vec<ResultEntry>, Failure> {
    let mut pages = result_pages(job, results, PartialOutputChoice::Nothing)?;
    let mut found = Vec::new();
    while let Some(page) = pages.next(connection)? {
        found.extend(page);
    }

    // Files that a chunk wrote outside its working directory are included only if selected by name.
    let pattern = results.pattern.as_ref();
    if !pattern.is_some_and(|pattern| pattern.as_str().contains(".zg")) {
        found.retain(|it| !is_outside_result(&it.entry.name) && it.entry.name != b".zg");
    }
    let mut described = BTreeSet::new();
    for result in found.iter().filter(|it| it.entry.contents.is_some()) {
        if let Some(place) = result.place.filter(|place| described.insert(place.file)) {
            let stored = connection.describe(&client::InputSource::Stored(place));
            stored.map_err(|error| Failure::from(result.explain(error)).at(option))?;
        }
    }

    if let Some(damaged) = pages.damaged.first() {
        return Err(Failure::new(ErrorCode::FileUnknown, format!("{option}: {damaged}")).exit(1));
    }

    if pages.unfinished > 0 && !is_partial {
        let message = format!(
            "{option}: job {} has {}",
            job.number,
            not_finished(job, pages.unfinished)
        );
        let wait = match job.counts.waiting + job.counts.running {
            0 => String::new(),
            _ => format!("Wait for it: zg job wait {}. ", job.number),
        };
        let hint = format!(
            "{wait}To use only the finished chunks: --input job:{}.finished",
            job.number
        );
        return Err(Failure::usage(message).hint(hint));
    }

    if found.is_empty() {
        let what = if results.pattern.is_some() {
            "no such result"
        } else {
            "no files"
        };
        let message = format!("{option}: job {} has {what}", job.number);
        return Err(Failure::new(ErrorCode::NotFound, message).hint(format!(
            "See: zg job ls {0}. In an input, a chunk is named by its number, as in job:{0}.3",
            job.number
        )));
    }
    Ok(found)
}

/// Fails if a symlink is selected by name. A symlink whose target was kept has already been
/// replaced by that target.
fn refuse_symlinks(option: &str, job: &JobRecord, found: &[ResultEntry]) -> Result<(), Failure> {
    for result in found {
        if result.is_match && result.entry.kind == EntryKind::Symlink {
            let symlink = printable(&result.path);
            let target = printable(&result.entry.target);
            let message =
                format!("{option}: '{symlink}' is a symlink to '{target}', which was not kept");
            return Err(Failure::usage(message).hint(format!("See: zg job ls {}", job.number)));
        }
    }
    Ok(())
}

/// Makes one input of the results: a single file, the concatenation of files, or a directory.
fn as_one_input(
    connection: &mut Connection,
    job: &JobRecord,
    results: &ResultSelector,
    target: Option<&str>,
    mut found: Vec<ResultEntry>,
) -> Result<PlacedInput, Failure> {
    let pattern = results.pattern.as_ref().map(|pattern| pattern.as_str());
    let exact = pattern.filter(|_| !results.has_wildcard());
    let matches: Vec<&ResultEntry> = found.iter().filter(|result| result.is_match).collect();
    let are_files = !matches.is_empty()
        && matches
            .iter()
            .all(|result| result.entry.kind == EntryKind::File);

    let is_in_directory = target.is_some_and(|target| target.ends_with('/'));
    let path = match (target_path(target), own_name(results)) {
        (Some(path), Some(name)) if is_in_directory && are_files && matches.len() == 1 => {
            Some([&path[..], b"/", &name].concat())
        }
        (path, name) => path.or(name),
    };
    let names_file = path.is_some() && !is_in_directory;
    let path = path.unwrap_or_else(|| directory_of(job));

    let staged = match (&matches[..], exact) {
        ([file], Some(_)) if are_files => return PlacedInput::of_file(connection, file, path),
        _ if are_files && names_file => connection.join_results(&found)?,
        // If the path names one directory, that directory becomes the input. `matches` is empty if
        // it is a chunk's own directory, which has no entry in the results.
        ([], Some(_)) | ([_], Some(_)) => {
            let top = matches
                .first()
                .map_or(exact.unwrap_or_default().as_bytes(), |result| {
                    &result.path[..]
                });
            let prefix = [top, b"/"].concat();
            found.retain_mut(|result| {
                let inner = result.path.strip_prefix(&prefix[..]).map(<[u8]>::to_vec);
                inner.map(|inner| result.path = inner).is_some()
            });
            connection.compose_results(&found)?
        }
        _ => connection.compose_results(&found)?,
    };
    Ok(PlacedInput::new(staged, path))
}

/// Makes an input of each result, which the program finds in its working directory under the
/// result's own name.
fn place_here(
    connection: &mut Connection,
    notes: &dyn Notes,
    option: &str,
    found: &[ResultEntry],
) -> Result<Vec<PlacedInput>, Failure> {
    let groups = group_by_name(option, found)?;
    check_counts(option, &groups)?;

    // Inputs cannot be symlinks, so a symlink to another of these files is replaced by its target.
    let target_of = |symlink: &ResultEntry| {
        groups
            .get(&symlink.entry.target)
            .and_then(|group| match &group[..] {
                [file] if file.entry.kind == EntryKind::File => Some(file.clone()),
                _ => None,
            })
    };

    let mut inputs = Vec::new();
    for (name, group) in &groups {
        let name = name.clone();
        inputs.push(match &group[..] {
            [file] if file.path.is_empty() && file.entry.kind == EntryKind::File => {
                PlacedInput::of_file(connection, file, name)?
            }
            [symlink] if symlink.path.is_empty() && symlink.entry.kind == EntryKind::Symlink => {
                match target_of(symlink) {
                    Some(file) => PlacedInput::of_file(connection, &file, name)?,
                    None => {
                        let name = printable(&name);
                        let target = printable(&symlink.entry.target);
                        notes.warn(&format!(
                            "zg: {option}: '{name}' is left out: it is a symlink to '{target}'"
                        ));
                        continue;
                    }
                }
            }
            _ => {
                let below: Vec<ResultEntry> = group
                    .iter()
                    .filter(|result| !result.path.is_empty())
                    .cloned()
                    .collect();
                PlacedInput::new(connection.compose_results(&below)?, name)
            }
        });
    }
    Ok(inputs)
}

/// The results below each name of the working directory, with paths relative to that name.
type Groups = BTreeMap<Vec<u8>, Vec<ResultEntry>>;

fn group_by_name(option: &str, found: &[ResultEntry]) -> Result<Groups, Failure> {
    let mut groups = Groups::new();
    // A selected directory comes before its files.
    let mut prefix: Option<&[u8]> = None;
    for result in found {
        let below = prefix
            .filter(|prefix| result.path.starts_with(prefix))
            .map_or(0, <[u8]>::len);
        let parent = if result.is_match {
            result
                .path
                .iter()
                .rposition(|byte| *byte == b'/')
                .map_or(0, |at| at + 1)
        } else {
            below
        };
        prefix = Some(&result.path[..parent]);
        let path = &result.path[parent..];
        let (name, inner) = match path.iter().position(|byte| *byte == b'/') {
            Some(at) => (&path[..at], &path[at + 1..]),
            None => (path, &b""[..]),
        };

        let group = groups.entry(name.to_vec()).or_default();
        if inner.is_empty() && !group.is_empty() {
            let message = format!("{option}: several results are named '{}'", printable(name));
            return Err(Failure::usage(message).hint(
                "End the option with :FILE to join them into one file, \
                 or with :DIR/ to keep their directories",
            ));
        }
        group.push(ResultEntry {
            path: inner.to_vec(),
            ..result.clone()
        });
    }
    Ok(groups)
}

fn check_counts(option: &str, groups: &Groups) -> Result<(), Failure> {
    let in_one = "To put them in one directory, end the option with :DIR/";
    if groups.len() > INPUTS_MAX {
        let message = format!(
            "{option} would add {} inputs, but the limit is {INPUTS_MAX}",
            groups.len()
        );
        return Err(Failure::usage(message).hint(in_one));
    }

    let is_directory =
        |group: &&Vec<ResultEntry>| group.iter().any(|result| !result.path.is_empty());
    if groups.values().filter(is_directory).count() > DIRECTORIES_HERE_MAX {
        let message = format!(
            "{option} would put more than {DIRECTORIES_HERE_MAX} directories into the working directory"
        );
        return Err(Failure::usage(message).hint(in_one));
    }
    Ok(())
}
