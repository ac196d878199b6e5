//! URLs in the options of a job. Each becomes a *transfer*: a job whose program lists, fetches or
//! writes objects.
//!
//! This machine never talks to the store. See `doc/decisions/0024-urls-and-secrets.md`.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::Path;

use client::escape::printable;
use client::quantity::size_text;
use client::report::{Failure, Notes};
use client::request::{
    After, CacheChoice, Count, Referents, StoredSource, TableSource, TableSources, Text, Variable,
};
use client::selected::parts_of;
use client::{
    Connection, FollowedOutput, JobDraft, JobRequest, OutputCursor, ReadOutcome, Streams,
    Submitted, stage_reader,
};
use serde::Deserialize;
use serde_json::json;
use wire::job::{
    FILE_COLUMN, TRANSFER_NAME, TableFactor, TemplateNames, check_path, object_columns,
};
use wire::limit::NAME_SIZE_MAX;
use wire::{ChunkState, DependencyKind, ErrorCode, FileAddress, JobId, OutputStream};

use crate::{project, table};

const READABLE: [&str; 4] = ["s3://", "hdfs://", "https://", "http://"];
const WRITABLE: [&str; 2] = ["s3://", "hdfs://"];

/// A transfer gets those variables and secrets of its job whose names begin with one of these, in
/// any case. Others would be in the keys of an import, so changing them would fetch everything
/// again.
const STORE_PREFIXES: [&str; 8] = [
    "AWS_",
    "HADOOP_",
    "KRB5",
    "SSL_CERT_",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "ZG_TRANSFER_TIMEOUT",
];

/// Variables of this shell that say where a store is. They are sent by default, and none is a
/// secret.
const STORE_VARIABLES: [&str; 7] = [
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_ENDPOINT",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "HADOOP_USER_NAME",
    "ZG_TRANSFER_TIMEOUT",
];

/// The name of an imported file within its chunk, if the URL names only that one.
const SINGLE_NAME: &str = "object";

/// A line of a listing.
#[derive(Deserialize)]
struct ListedObject {
    /// The whole path in the store; empty on the web.
    key: String,
    /// The part of it below the prefix; empty if the URL names this object.
    path: String,
    url: String,
    /// `None` if the store has no ETag for it.
    version: Option<String>,
    /// Bytes.
    size: u64,
}

fn checked<'a>(word: &'a Text, option: &str, schemes: &[&str]) -> Result<&'a str, Failure> {
    let wrong = |why: String| Failure::usage(format!("{option} {word}: {why}"));
    let url = str::from_utf8(&word.0).map_err(|_| wrong("it is not UTF-8".into()))?;
    if url.split('/').nth(2).is_some_and(|host| host.contains('@')) {
        let failure = Failure::usage(format!(
            "{option}: a URL cannot contain a user or a password"
        ));
        return Err(
            failure.hint("Use a signed URL, or fetch the file in your program with --secret")
        );
    }

    match schemes.iter().find_map(|scheme| url.strip_prefix(scheme)) {
        Some(rest) if rest.is_empty() || rest.starts_with('/') && !url.starts_with("hdfs:") => {
            Err(wrong("it names no bucket or host".into()))
        }
        Some(_) => Ok(url),
        None => Err(wrong(format!(
            "it must begin with {}",
            schemes.join(" or ")
        ))),
    }
}

pub fn check_destination(url: &Text) -> Result<&str, Failure> {
    checked(url, "--put", &WRITABLE)
}

/// Adds the variables that say where stores are, unless the request sets them.
pub fn add_store_variables(request: &mut JobRequest) {
    for name in STORE_VARIABLES {
        let is_set = request
            .env
            .iter()
            .any(|variable| variable.name.0 == name.as_bytes());
        if let Some(value) = std::env::var_os(name).filter(|_| !is_set) {
            request.env.push(Variable {
                name: name.into(),
                value: Some(value.into()),
            });
        }
    }
}

/// The last name in a URL, without its query and its wildcards.
fn name_of(url: &str) -> &str {
    let path = if url.starts_with("http") {
        url.split(['?', '#']).next().unwrap_or(url)
    } else {
        url
    };
    let names = path
        .split_once("://")
        .map_or(path, |(_, rest)| rest)
        .split('/')
        .filter(|name| !name.is_empty());
    names
        .take_while(|name| !name.contains(['*', '?']))
        .last()
        .filter(|name| !name.contains(':'))
        .unwrap_or(SINGLE_NAME)
}

/// Splits `URL[:DST]`. A colon before the path belongs to the port. One in a query or between
/// digits, as in a time, belongs to the URL unless `./` follows.
fn split_target(word: &str) -> (&str, Option<&str>) {
    let host = word.find("://").map_or(0, |at| at + 3);
    let path = host
        + word[host..]
            .find('/')
            .unwrap_or(if word.starts_with("s3:") {
                0
            } else {
                word.len() - host
            });
    let Some((url, target)) = word.rsplit_once(':').filter(|(url, _)| url.len() >= path) else {
        return (word, None);
    };

    let is_digit = |character: char| character.is_ascii_digit();
    let is_of_url = url.starts_with("http") && url.contains('?')
        || url.ends_with(is_digit) && target.starts_with(is_digit);
    match target.strip_prefix("./").filter(|rest| !rest.is_empty()) {
        Some(target) => (url, Some(target)),
        None if is_of_url => (word, None),
        None => (url, Some(target)),
    }
}

/// Makes the transfers of one job.
pub struct Transfers {
    /// The options that they take from it.
    base: JobRequest,
    /// True if the job has `--cache=refresh`.
    is_refresh: bool,
}

impl Transfers {
    pub fn of(job: &JobRequest) -> Result<Self, Failure> {
        let JobRequest {
            env,
            env_all,
            secret,
            require,
            node,
            exclude_node,
            priority,
            wait_for_workers,
            ..
        } = job.clone();
        let mut base = JobRequest {
            env,
            env_all,
            secret,
            require,
            node,
            exclude_node,
            priority,
            wait_for_workers,
            ..JobRequest::default()
        };
        project::settle_variables(&mut base, &TemplateNames::default())?;

        let is_for_store = |name: &str| {
            STORE_PREFIXES
                .iter()
                .any(|prefix| name.to_uppercase().starts_with(prefix))
        };
        base.env
            .retain(|variable| is_for_store(&variable.name.to_string()));
        base.secret.retain(|name| is_for_store(name));
        add_store_variables(&mut base);

        // The program waits out the outages of the store itself, and its other errors would only be
        // repeated.
        base.retries = Some(Count(2));
        base.retry_on = Some(
            "signal,oom,input_missing"
                .parse()
                .expect("these are causes"),
        );
        base.idempotency_key.clone_from(&job.idempotency_key);
        Ok(Self {
            base,
            is_refresh: job.cache == Some(CacheChoice::Refresh),
        })
    }

    /// `verb` and `url` name the job.
    fn request(&self, verb: &str, url: &str, arguments: &[&str]) -> JobRequest {
        let name = format!("{verb} {url}");
        let command = [Text(TRANSFER_NAME.into())]
            .into_iter()
            .chain(arguments.iter().map(Text::from))
            .collect();
        let idempotency_key = self
            .base
            .idempotency_key
            .as_ref()
            .map(|key| format!("{key} {name}"));
        let name = Some(name[..name.floor_char_boundary(NAME_SIZE_MAX)].into());
        JobRequest {
            name,
            command,
            idempotency_key,
            ..self.base.clone()
        }
    }

    /// Runs a job that lists the objects, and waits for it.
    fn list(
        &self,
        connection: &mut Connection,
        notes: &dyn Notes,
        url: &str,
    ) -> Result<Vec<ListedObject>, Failure> {
        let request = JobRequest {
            idempotency_key: None,
            ..self.request("list", url, &["list", url])
        };
        let draft = connection.draft(&request, &mut Referents::default())?;
        let Submitted { job, number, .. } = connection.submit(&draft)?;
        if notes.is_watched() {
            notes.note(&format!("zg: listing {url} (job {number})"));
        }

        let mut errors = OutageNotes {
            notes,
            text: Vec::new(),
        };
        let mut cursor = OutputCursor::new(job, 0, OutputStream::Error, 0);
        let streams = Streams::new(connection.cluster());
        let chunk = loop {
            let output = FollowedOutput {
                cursor: &mut cursor,
                to: &mut errors,
            };
            match connection.follow_output(&streams, &mut [output])? {
                (ReadOutcome::Ended(chunk), _) => break chunk,
                _ => cursor.restart(),
            }
        };

        if chunk.state != ChunkState::Finished {
            let line = errors
                .text
                .trim_ascii_end()
                .rsplit(|byte| *byte == b'\n')
                .next()
                .unwrap_or_default();
            let why = if line.is_empty() {
                format!("its job was {}", chunk.state)
            } else {
                transfer_reason(&printable(line))
            };
            let failure =
                Failure::new(ErrorCode::ChunksFailed, format!("cannot list {url}: {why}"));
            return Err(failure.hint(format!("See: zg job logs {number} --stderr")));
        }

        let mut lines = Vec::new();
        if let Some(address) = chunk.result.and_then(|result| result.bundle?.stdout()) {
            connection.read_to(address, &mut lines)?;
        }
        connection.forget_job(job)?;

        let objects = serde_json::Deserializer::from_slice(&lines)
            .into_iter()
            .collect::<Result<Vec<_>, _>>();
        objects.map_err(|error| {
            Failure::new(
                ErrorCode::Protocol,
                format!("the listing of {url} is malformed: {error}"),
            )
        })
    }

    /// `--each-file URL`: returns a row for each object. Its path is its key.
    pub fn rows(
        &self,
        connection: &mut Connection,
        notes: &dyn Notes,
        column: &str,
        word: &Text,
    ) -> Result<table::Cells, Failure> {
        let url = checked(word, "--each-file", &READABLE)?;
        let path = |object: &ListedObject| match &*object.key {
            "" => name_of(url).to_owned(),
            // It would be taken for an option.
            key if key.starts_with('-') => format!("./{key}"),
            key => key.to_owned(),
        };
        Ok((
            object_columns(column),
            cells(&self.list(connection, notes, url)?, path, &self.base)?,
        ))
    }

    /// `--input URL[:DST]`: builds the job that imports the objects.
    pub fn import(
        &self,
        connection: &mut Connection,
        notes: &dyn Notes,
        word: &Text,
        referents: &mut Referents,
    ) -> Result<Import, Failure> {
        let (url, target) = split_target(checked(word, "--input", &READABLE)?);
        let objects = self.list(connection, notes, url)?;
        let is_single = objects.iter().all(|object| object.path.is_empty());
        check_directories(&objects)?;

        let request = self.import_request(connection, url, &objects, is_single)?;
        let draft = connection.draft(&request, referents)?;

        let to = match target {
            Some(directory) if is_single && directory.ends_with('/') => {
                format!("{directory}{}", name_of(url))
            }
            Some("." | "./") if is_single => name_of(url).to_owned(),
            Some("" | "." | "./") => {
                let message =
                    format!("--input {word}: the objects of a URL need a directory of their own");
                return Err(
                    Failure::usage(message).hint(format!("For example: --input {url}:data"))
                );
            }
            target => target.unwrap_or_else(|| name_of(url)).to_owned(),
        };

        let results = if is_single {
            format!(".1/{SINGLE_NAME}")
        } else {
            ".merged".into()
        };
        let count = objects.len();
        let size = size_text(objects.iter().map(|object| object.size).sum());
        let summary = if is_single {
            format!("{url} ({size})")
        } else {
            format!("{url} ({count} objects, {size})")
        };
        Ok(Import {
            input: format!("job:{}{results}:{to}", draft.job).into(),
            draft,
            summary,
        })
    }

    /// The request for a job with a chunk for each object. Stores its table, if that is large.
    fn import_request(
        &self,
        connection: &mut Connection,
        url: &str,
        objects: &[ListedObject],
        is_single: bool,
    ) -> Result<JobRequest, Failure> {
        let columns = object_columns(FILE_COLUMN);
        let words: Vec<String> = columns
            .iter()
            .map(|column| format!("{{{column}}}"))
            .collect();
        let arguments: Vec<&str> = ["get"]
            .into_iter()
            .chain(words.iter().map(String::as_str))
            .collect();
        let mut request = self.request("import", url, &arguments);

        let path = |object: &ListedObject| {
            if is_single {
                SINGLE_NAME.to_owned()
            } else {
                object.path.clone()
            }
        };
        let (factor, file) = table::factor(columns, cells(objects, path, &self.base)?)?;
        request.table = TableSources(vec![TableSource::of(factor)]);
        request.cache = Some(if self.is_refresh {
            CacheChoice::Refresh
        } else {
            CacheChoice::Recent
        });
        request.ignores_chunk_numbers = true;
        // Without a pattern, a file in `__pycache__` would not be kept.
        request.output = vec![serde_json::from_value(json!(words[0])).expect("it is a pattern")];

        if !file.is_empty() {
            let (content, staged) = stage_reader(&file[..])?;
            connection.store(content, &staged)?;
            let source = StoredSource {
                address: FileAddress {
                    file: staged.file,
                    piece: None,
                },
                path: TableFactor::input_path(0),
                is_executable: false,
                modified_ns: None,
            };
            request.input.push(source.text());
        }
        Ok(request)
    }
}

/// A job that imports objects, and has not been submitted.
pub struct Import {
    pub draft: JobDraft,
    /// The value of `input` with which another job gets the objects.
    pub input: Text,
    /// The URL and its size, for people.
    pub summary: String,
}

/// The cells of a table with the `object_columns`.
fn cells(
    objects: &[ListedObject],
    path: impl Fn(&ListedObject) -> String,
    job: &JobRequest,
) -> Result<Vec<Vec<u8>>, Failure> {
    // No earlier chunk has this version, so such an object is fetched for each new job.
    let unversioned = format!(
        "none:{}",
        job.idempotency_key
            .clone()
            .unwrap_or_else(|| JobId::now().to_string())
    );
    let mut cells = Vec::new();
    for object in objects {
        let path = path(object);
        let valid = check_path(path.trim_start_matches("./").as_bytes());
        valid
            .map_err(|error| Failure::usage(format!("{} cannot be a file: {error}", object.url)))?;
        let version = object.version.as_ref().unwrap_or(&unversioned).clone();
        cells.extend(
            [path, object.url.clone(), version, object.size.to_string()].map(String::into_bytes),
        );
    }
    Ok(cells)
}

/// Fails if the key of one object is a directory in that of another.
fn check_directories(objects: &[ListedObject]) -> Result<(), Failure> {
    let paths: BTreeSet<&Path> = objects
        .iter()
        .map(|object| Path::new(&object.path))
        .collect();
    let is_below_file = |object: &&ListedObject| {
        Path::new(&object.path)
            .ancestors()
            .skip(1)
            .any(|it| paths.contains(it))
    };
    match objects.iter().find(is_below_file) {
        Some(object) => Err(Failure::usage(format!(
            "{} is below another object, so both cannot be files",
            object.url
        ))
        .hint("Select the objects with a pattern, or use --each-file")),
        None => Ok(()),
    }
}

/// Collects the standard error of a transfer, and passes on its notes about outages at once.
struct OutageNotes<'a> {
    notes: &'a dyn Notes,
    text: Vec<u8>,
}

impl Write for OutageNotes<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for line in bytes
            .split(|byte| *byte == b'\n')
            .map(printable)
            .filter(|line| line.contains("; trying again"))
        {
            self.notes.note(&line);
        }
        self.text.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// `--put`: submits a job for each of `drafts` that writes its accepted results, in the layout of
/// `--get`.
pub fn put(
    connection: &mut Connection,
    submitted: Submitted,
    drafts: &[JobDraft],
    url: &Text,
    is_merged: bool,
) -> Result<Vec<Submitted>, Failure> {
    let url = check_destination(url)?.trim_end_matches('/');
    let found = connection.job_by_id(submitted.job)?;

    let mut puts = Vec::new();
    for ((job, directory), draft) in parts_of(connection, &found)?.into_iter().zip(drafts) {
        let url = directory.map_or_else(
            || url.to_owned(),
            |name| format!("{url}/{}", String::from_utf8_lossy(&name)),
        );
        let width = job
            .array
            .directory(0)
            .filter(|_| !is_merged)
            .map_or(0, |name| name.len());
        let key = Some(job.job.to_string());
        let transfers = Transfers::of(&JobRequest {
            idempotency_key: key,
            ..JobRequest::of(draft, |id| id.to_string())
        })?;
        let mut request =
            transfers.request("put", &url, &["put", "results", &url, &width.to_string()]);

        let (kind, chunks) = if is_merged {
            (DependencyKind::Ok, "merged")
        } else {
            (DependencyKind::Each, "%{CHUNK}")
        };
        request.after.push(After::Job {
            kind,
            job: job.job.to_string(),
            chunk: None,
        });
        request
            .input
            .push(format!("job:{}.{chunks}:results", job.job).into());
        if !is_merged {
            request.array = Some(client::request::Array(wire::ArraySpec {
                running_max: None,
                ..job.array.clone()
            }));
        }

        let draft = connection.draft(&request, &mut Referents::default())?;
        puts.push(connection.submit(&draft)?);
    }
    Ok(puts)
}

/// A line of a transfer's standard error, without the name of its program.
pub fn transfer_reason(line: &str) -> String {
    line.trim_start_matches("zg: ").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_after_the_host_begins_the_path_in_the_working_directory() {
        assert_eq!(
            split_target("s3://b/k:data/in"),
            ("s3://b/k", Some("data/in"))
        );
        assert_eq!(split_target("s3://b:data"), ("s3://b", Some("data")));
        assert_eq!(split_target("hdfs://h:8020/pi"), ("hdfs://h:8020/pi", None));
        for url in ["http://h:8", "http://h/f?from=a:b", "s3://b/10:00:00.log"] {
            assert_eq!(split_target(url), (url, None));
        }
        assert_eq!(
            split_target("http://h/f?t=1:./2"),
            ("http://h/f?t=1", Some("2"))
        );
    }

    #[test]
    fn an_input_is_named_after_the_last_plain_name_of_its_url() {
        let urls = [
            "s3://b",
            "s3://b/raw/",
            "s3://b/raw/*/x.csv",
            "https://h/a/x.csv?sign=1/2",
            "http://h:8/",
        ];
        assert_eq!(urls.map(name_of), ["b", "raw", "raw", "x.csv", "object"]);
    }
}
