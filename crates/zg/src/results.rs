//! `zg job ls` and `cat`, and `--input job:JOB`: the results of jobs as files and directories.

use std::collections::BTreeMap;
use std::io::{self, Write};

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use client::request::FutureResults;
use client::{
    ChunkSelector, ClientError, Connection, ReadError, RemainsChoice, ResultEntry, ResultPages,
    ResultSelector, Staged, array_text, directory_of, shape,
};
use content::PathPattern;
use wire::limit::INPUTS_MAX;
use wire::record::JobRecord;
use wire::{EntryKind, ErrorCode, JobState, WallTime};

use super::context::CommandResult;
use super::failure::Failure;
use super::output::{Output, eprint, printable};

/// Maximum number of failures that are reported individually.
const FAILURES_MAX: usize = 20;

#[derive(Args)]
pub struct Selection {
    /// Results, e.g. 36, 36.1, 36.1-3, 36.1/log.txt or '36/*.bam'
    #[arg(value_parser = OsStringValueParser::new().try_map(|word| ResultSelector::from_word(&word)))]
    pub results: ResultSelector,
    /// Use the files of this attempt of a chunk [default: the chunk's result, or else its last attempt]
    #[arg(long, value_name = "N")]
    pub attempt: Option<u32>,
}

impl Selection {
    /// The selected job. A graph can be selected only as a whole.
    pub fn find(&self, connection: &mut Connection) -> Result<JobRecord, ClientError> {
        let ChunkSelector { job, chunks, state } = &self.results.chunks;
        let is_whole = chunks.is_none()
            && state.is_none()
            && self.attempt.is_none()
            && self.results.pattern.is_none();
        if is_whole {
            connection.job_or_graph(job)
        } else {
            connection.job(job)
        }
    }

    pub fn remains(&self) -> RemainsChoice {
        RemainsChoice::Attempt(self.attempt)
    }
}

/// Starts listing the selected results.
pub fn pages<'a>(
    job: &'a JobRecord,
    results: &'a ResultSelector,
    remains: RemainsChoice,
) -> Result<ResultPages<'a>, Failure> {
    let has_attempt = matches!(remains, RemainsChoice::Attempt(Some(_)));
    if has_attempt && job.counts.total() > 1 && !results.is_single() {
        let message = "--attempt needs a single chunk";
        return Err(Failure::usage(message).hint(format!(
            "For example: {}.{}",
            job.number,
            job.array.number(0)
        )));
    }
    ResultPages::new(job, results, remains).map_err(|number| {
        let message = format!(
            "job {} has no chunk {number}; its array is {}",
            job.number,
            array_text(&job.array)
        );
        Failure::new(ErrorCode::NotFound, message)
            .hint(format!("See: zg chunk list {}", job.number))
    })
}

pub fn list(connection: &mut Connection, output: &Output, selection: &Selection) -> CommandResult {
    let found = selection.find(connection)?;
    let mut values = Vec::new();
    let mut exit = None;
    for (job, directory) in parts(connection, &found)? {
        let mut pages = pages(&job, &selection.results, selection.remains())?;
        let mut count = 0;
        while let Some(page) = pages.next(connection)? {
            count += page.len();
            let mut stdout = io::stdout().lock();
            for mut result in page {
                if let Some(directory) = &directory {
                    result.path = [directory, &b"/"[..], &result.path].concat();
                }
                match output.is_json() {
                    true => values.push(shape::result(&result)),
                    false => writeln!(stdout, "{}", line(&result)).map_err(ReadError::Output)?,
                }
            }
        }
        if count > 0 || directory.is_none() || !pages.damaged.is_empty() {
            exit = exit.max(Some(report(
                output,
                &job,
                &pages,
                count,
                selection.results.pattern.is_some(),
            )?));
        }
    }
    if output.is_json() {
        output.value("results", serde_json::json!(values), String::new);
    }
    exit.map_or_else(|| report_empty_graph(output, &found), Ok)
}

/// A job, and the directory of its results if it was selected as a part of a graph.
type SelectedJob = (JobRecord, Option<Vec<u8>>);

/// The job itself, or the jobs of a graph.
pub fn parts(connection: &mut Connection, found: &JobRecord) -> Result<Vec<SelectedJob>, Failure> {
    let mut parts: Vec<SelectedJob> = Vec::new();
    for job in connection.jobs_in(found)? {
        let mut directory = found.num_jobs.map(|_| directory_of(&job));
        while let Some(name) = directory
            .as_mut()
            .filter(|name| parts.iter().any(|(_, it)| it.as_ref() == Some(name)))
        {
            name.extend(format!("-{}", job.number).bytes());
        }
        parts.push((job, directory));
    }
    Ok(parts)
}

pub fn report_empty_graph(output: &Output, graph: &JobRecord) -> CommandResult {
    output.note(&format!(
        "zg: graph {0} has no files. See: zg job info {0}",
        graph.number
    ));
    Ok(u8::from(graph.state != JobState::Finished))
}

/// Size, time and name of a result, as in `ls -l`.
fn line(result: &ResultEntry) -> String {
    let (entry, name) = (&result.entry, printable(&result.path));
    let time = WallTime(entry.modified_ns / 1_000).rfc3339();
    // Without fractions of a second.
    let time = time.get(..19).unwrap_or_default().replace('T', " ");
    let name = match entry.kind {
        EntryKind::File => name,
        EntryKind::Directory => format!("{name}/"),
        EntryKind::Symlink => format!("{name} -> {}", printable(&entry.target)),
    };
    format!("{:>12}  {time}  {name}", entry.length)
}

pub fn print(connection: &mut Connection, output: &Output, selection: &Selection) -> CommandResult {
    let job = connection.job(&selection.results.chunks.job)?;
    if selection.results.pattern.is_none() {
        let message = "no file specified; use JOB/PATH or JOB.CHUNK/PATH";
        return Err(Failure::usage(message).hint(format!(
            "See: zg job ls {}. To print standard output: zg job logs",
            job.number
        )));
    }
    let mut pages = pages(&job, &selection.results, selection.remains())?;
    let mut stdout = io::stdout().lock();
    let mut count = 0;
    while let Some(page) = pages.next(connection)? {
        for result in page
            .iter()
            .filter(|result| result.entry.kind == EntryKind::File)
        {
            connection.read_result(result, &mut stdout)?;
            count += 1;
        }
    }
    stdout.flush().map_err(ReadError::Output)?;
    drop(stdout);
    report(
        output,
        &job,
        &pages,
        count,
        selection.results.pattern.is_some(),
    )
}

/// Reports missing files and chunks. Fails if a file was asked for and none was found.
pub fn report(
    output: &Output,
    job: &JobRecord,
    pages: &ResultPages<'_>,
    count: usize,
    has_pattern: bool,
) -> CommandResult {
    report_failures(&pages.damaged);
    if count > 0 || !pages.damaged.is_empty() {
        note_unfinished(output, job, pages);
        return Ok(u8::from(!pages.damaged.is_empty()));
    }
    if has_pattern {
        let message = format!("job {} has no such result", job.number);
        return Err(Failure::new(ErrorCode::NotFound, message).hint(see_results(job, pages)));
    }
    let hint = match pages.unfinished > 0 {
        true if pages.is_single() => {
            "A chunk's files are stored a few seconds after it ends".into()
        }
        true => see_results(job, pages),
        false => String::new(),
    };
    output.note(format!("zg: job {} has no files. {hint}", job.number).trim_end());
    Ok(u8::from(pages.unfinished > 0 && pages.is_single()))
}

/// A hint with the command that lists the available files.
fn see_results(job: &JobRecord, pages: &ResultPages<'_>) -> String {
    match pages.unfinished > 0 && !pages.is_single() {
        true => format!(
            "To list the files of an unfinished chunk: zg job ls {}.CHUNK",
            job.number
        ),
        false => format!("See: zg job ls {}", job.number),
    }
}

/// Describes the chunks that did not finish, e.g. as `3 unfinished chunks`, or as `1 failed chunk` if the job has
/// ended.
fn not_finished(job: &JobRecord, count: u64) -> String {
    let has_ended = job.counts.waiting + job.counts.running == 0;
    let word = match has_ended {
        true if job.counts.failed == count => "failed",
        true if job.counts.canceled == count => "canceled",
        _ => "unfinished",
    };
    format!("{count} {word} chunk{}", if count == 1 { "" } else { "s" })
}

pub fn note_unfinished(output: &Output, job: &JobRecord, pages: &ResultPages<'_>) {
    if pages.unfinished == 0 {
        return;
    }
    output.note(&match pages.is_single() {
        true => "zg: the chunk has not finished. These files are from an incomplete attempt".into(),
        false => {
            let chunks = not_finished(job, pages.unfinished);
            format!(
                "zg: skipped {chunks}. To list the files of such a chunk: zg job ls {}.CHUNK",
                job.number
            )
        }
    });
}

pub fn report_failures(failures: &[String]) {
    for failure in failures.iter().take(FAILURES_MAX) {
        eprint(&format!("zg: {}\n", printable(failure.as_bytes())));
    }
    if failures.len() > FAILURES_MAX {
        eprint(&format!(
            "zg: {} more files failed\n",
            failures.len() - FAILURES_MAX
        ));
    }
}

/// Maximum number of chunks whose results the client lists itself. For a larger array, the worker lists the results
/// when a program accesses them.
const LISTED_MAX: u64 = 1_000;

/// Maximum number of result directories placed directly in the working directory. Each is a separate input.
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

    /// A result file, which keeps its time.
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
    job: &JobRecord,
    wanted: &FutureResults<'_>,
) -> Result<Vec<PlacedInput>, Failure> {
    let FutureResults {
        word,
        path,
        target,
        is_partial,
        ..
    } = *wanted;
    let chunks = wanted
        .chunk
        .filter(|_| !is_partial)
        .map(|chunks| format!(".{chunks}"))
        .unwrap_or_default();
    let selector = format!("{}{chunks}/{path}", job.number).parse();
    let results: &ResultSelector =
        &selector.map_err(|error: client::ParseError| Failure::usage(error.to_string()))?;
    let is_here = matches!(target, Some("." | "./"));
    let path = target
        .filter(|_| !is_here)
        .map(|target| target.trim_end_matches('/').as_bytes().to_vec());
    let is_whole = results.pattern.is_none() && results.chunks.chunks.is_none();
    if is_whole
        && !is_here
        && job.counts.total() > LISTED_MAX
        && job.counts.finished == job.counts.total()
        && let Some(staged) = connection.refer_to_results(job)?
    {
        return Ok(vec![PlacedInput::new(
            staged,
            path.unwrap_or_else(|| directory_of(job)),
        )]);
    }
    let mut pages = pages(job, results, RemainsChoice::Nothing)?;
    let mut found = Vec::new();
    while let Some(page) = pages.next(connection)? {
        found.extend(page);
    }
    let name = format!("--input job:{word}");
    if let Some(damaged) = pages.damaged.first() {
        return Err(Failure::new(ErrorCode::FileUnknown, format!("{name}: {damaged}")).exit(1));
    }
    if pages.unfinished > 0 && !is_partial {
        let message = format!(
            "{name}: job {} has {}",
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
    let pattern = results.pattern.as_ref().map(|pattern| pattern.as_str());
    if found.is_empty() {
        let what = if pattern.is_some() {
            "no such result"
        } else {
            "no files"
        };
        let message = format!("{name}: job {} has {what}", job.number);
        return Err(Failure::new(ErrorCode::NotFound, message)
            .hint(format!("See: zg job ls {}", job.number)));
    }
    let exact = pattern.filter(|_| !results.has_wildcard());
    let last = pattern.and_then(|pattern| pattern.rsplit('/').next());
    // The last slash may be inside braces, as in `{d/a,b}.txt`.
    let is_plain =
        |last: &&str| exact.is_some() || !PathPattern::has_wildcard(last) && !last.contains('}');
    let own_name = last.filter(is_plain).map(|name| name.as_bytes().to_vec());
    let matches: Vec<&ResultEntry> = found.iter().filter(|result| result.is_match).collect();
    let are_files = !matches.is_empty()
        && matches
            .iter()
            .all(|result| result.entry.kind == EntryKind::File);
    let names_file = target.is_none_or(|target| !is_here && !target.ends_with('/'));
    if is_here || target.is_none() && last.is_some() && own_name.is_none() {
        return place_here(connection, &name, &found);
    }
    if let Some(link) = matches
        .iter()
        .find(|result| result.entry.kind == EntryKind::Symlink)
    {
        let (link, target) = (printable(&link.path), printable(&link.entry.target));
        let message = format!("{name}: '{link}' is a link to '{target}', which was not kept");
        return Err(Failure::usage(message).hint(format!("See: zg job ls {}", job.number)));
    }
    let in_directory = |path: Vec<u8>| match (
        target.is_some_and(|target| target.ends_with('/')),
        &matches[..],
        &own_name,
    ) {
        (true, [file], Some(name)) if file.entry.kind == EntryKind::File => {
            [&path[..], b"/", name].concat()
        }
        _ => path,
    };
    let path = path.map(in_directory).or(own_name.clone());
    let staged = match (&matches[..], exact) {
        ([file], Some(_)) if are_files => {
            return Ok(vec![PlacedInput::of_file(
                connection,
                file,
                path.unwrap_or_else(|| directory_of(job)),
            )?]);
        }
        _ if are_files && names_file && path.is_some() => connection.join_results(&found)?,
        // If the path names one directory, that directory becomes the input. `matches` is empty if it is a chunk's own
        // directory, which has no entry in the results.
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
    Ok(vec![PlacedInput::new(
        staged,
        path.unwrap_or_else(|| directory_of(job)),
    )])
}

/// Makes an input of each result, which the program finds in its working directory under the result's own name.
fn place_here(
    connection: &mut Connection,
    option: &str,
    found: &[ResultEntry],
) -> Result<Vec<PlacedInput>, Failure> {
    let mut groups: BTreeMap<Vec<u8>, Vec<ResultEntry>> = BTreeMap::new();
    // A selected directory comes before its files.
    let mut prefix: Option<&[u8]> = None;
    for result in found {
        let below = prefix
            .filter(|prefix| result.path.starts_with(prefix))
            .map_or(0, <[u8]>::len);
        let parent = match result.is_match {
            true => result
                .path
                .iter()
                .rposition(|byte| *byte == b'/')
                .map_or(0, |at| at + 1),
            false => below,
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
    // Inputs cannot be links, so a link to another of these files is replaced by its target.
    let target_of = |link: &ResultEntry| {
        groups
            .get(&link.entry.target)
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
            [link] if link.path.is_empty() && link.entry.kind == EntryKind::Symlink => {
                match target_of(link) {
                    Some(file) => PlacedInput::of_file(connection, &file, name)?,
                    None => {
                        let (name, target) = (printable(&name), printable(&link.entry.target));
                        eprint(&format!(
                            "zg: {option}: '{name}' is left out: it is a link to '{target}'\n"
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
