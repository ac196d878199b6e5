//! URLs in the options of a job. Each becomes a *transfer*: a job whose program lists, fetches or
//! writes objects.
//!
//! This machine never connects to the store. See
//! `doc/internals/decisions/0024-urls-and-secrets.md`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Write};

use client::escape::printable;
use client::report::{Failure, Notes};
use client::request::{CacheChoice, Count, JobRequest, Referents, StoredSource, Text, Variable};
use client::{
    Connection, FollowedOutput, OutputCursor, ReadOutcome, Streams, Submitted, stage_reader,
};
use job::store::{SECRET_PREFIX, add_command, prefix_for};
use job::{
    RemoteObject, TemplateNames, UNVERSIONED, escape_placeholders, is_for_transfers, is_of_system,
};
use serde::Deserialize;
use wire::job::TRANSFER_NAME;
use wire::limit::NAME_SIZE_MAX;
use wire::path::RelativePath;
use wire::query::ListSecrets;
use wire::{ChunkState, ErrorCode, FileAddress, JobId, OutputStream};

use crate::environment::Environment;

mod aws;
mod import;
mod syntax;
mod write;

pub use aws::AwsProfile;
pub(crate) use import::check_paths;
pub use import::{Import, ImportedUrl};
pub use syntax::check_destination;
pub(crate) use syntax::{checked_source, split_target};
pub use write::ResultUrl;

/// Environment variables of this shell that transfers get even if their job does not. None of them
/// is a secret.
const STORE_VARIABLES: [&str; 4] = [
    "HADOOP_USER_NAME",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "ZG_TRANSFER_TIMEOUT",
];

/// An object in a listing.
#[derive(Deserialize)]
struct ListedObject {
    path: String,
    url: String,
    /// The object's version, or `None` if the store has no ETag for it.
    version: Option<String>,
    size: Option<u64>,
}

/// Adds `STORE_VARIABLES`, unless the job sets them.
pub(crate) fn add_store_variables(environment: &mut Environment, names: &TemplateNames<'_>) {
    for name in STORE_VARIABLES {
        let is_set = environment.own_value(name).is_some();
        // Transfers have no workspace, so they cannot read certificates such as conda's.
        let is_usable =
            |value: &OsString| !name.starts_with("SSL_") || is_of_system(value.as_ref());
        if let Some(value) = std::env::var_os(name).filter(|value| !is_set && is_usable(value)) {
            environment.inherit(Variable::literal(name, value, names));
        }
    }
}

/// The prefixes of this account's stores.
pub fn stores(connection: &mut Connection) -> Result<Vec<(String, wire::WallTime)>, Failure> {
    let secrets = connection.list(ListSecrets::default())?.into_iter();
    let store = |secret: wire::secret::SecretRecord| {
        Some((
            secret.name.strip_prefix(SECRET_PREFIX)?.to_owned(),
            secret.set_at,
        ))
    };
    Ok(secrets.filter_map(store).collect())
}

/// The prefixes of the stores that these URLs need. Any other S3 URL is read anonymously from
/// Amazon, unless this machine is configured with another endpoint: a stranger may own a bucket of
/// that name at Amazon.
pub(crate) fn stores_for(
    connection: &mut Connection,
    urls: &[&str],
) -> Result<Vec<String>, Failure> {
    let urls = Vec::from_iter(urls.iter().filter(|url| url.starts_with("s3:")));
    if urls.is_empty() {
        return Ok(Vec::new());
    }
    let stores = stores(connection)?;

    let mut needed = BTreeSet::new();
    let mut unknown = None;
    for url in urls {
        match prefix_for(url, stores.iter().map(|(prefix, _)| prefix.as_str())) {
            Some(prefix) => drop(needed.insert(prefix.to_owned())),
            None => unknown = Some(url),
        }
    }

    if let Some(url) = unknown
        && let Some(endpoint) = AwsProfile::read(None)?.endpoint()
    {
        let message =
            format!("{url} is in none of your stores, so the cluster would not use {endpoint}");
        return Err(Failure::usage(message).hint(format!("Add it once: {}", add_command(url))));
    }
    Ok(needed.into_iter().collect())
}

/// Makes the transfers of one job.
pub struct Transfers {
    /// The options that the transfers inherit from the job.
    base: JobRequest,
    /// True if the job has `--cache=refresh`.
    is_refresh: bool,
}

impl Transfers {
    pub fn of(job: &JobRequest) -> Result<Self, Failure> {
        let environment = Environment::of(job, &TemplateNames::default())?;
        Ok(Self::new(job, environment))
    }

    /// Like `of`, with this environment in place of the variables that the request names.
    pub(crate) fn new(job: &JobRequest, mut environment: Environment) -> Self {
        // Other environment variables would be part of an import's cache keys, so changing them
        // would fetch everything again.
        let variables = &mut environment.variables;
        variables.retain(|variable| is_for_transfers(&variable.name.to_string()));
        add_store_variables(&mut environment, &TemplateNames::default());
        let secrets = job.secret.iter().filter(|name| is_for_transfers(name));

        let causes = "signal,oom,input_missing".parse();
        let base = JobRequest {
            env: environment.variables,
            inherited: environment.inherited,
            secret: secrets.cloned().collect(),
            require: job.require.clone(),
            node: job.node.clone(),
            exclude_node: job.exclude_node.clone(),
            priority: job.priority,
            wait_for_workers: job.wait_for_workers,
            // The program itself waits for outages of the store to end, and retrying would only
            // repeat its other errors.
            retries: Some(Count(2)),
            retry_on: Some(causes.expect("these are causes")),
            idempotency_key: job.idempotency_key.clone(),
            ..JobRequest::default()
        };
        Self {
            base,
            is_refresh: job.cache == Some(CacheChoice::Refresh),
        }
    }

    /// Builds the request for a transfer job, which is named after `verb` and the first of the
    /// `urls`.
    fn request(
        &self,
        connection: &mut Connection,
        verb: &str,
        urls: &[&str],
        arguments: &[&str],
    ) -> Result<JobRequest, Failure> {
        let name = format!("{verb} {}", urls[0]);
        let mut command = vec![Text(TRANSFER_NAME.into())];
        command.extend(arguments.iter().map(Text::from));

        let key = self.base.idempotency_key.as_ref();
        Ok(JobRequest {
            name: Some(name[..name.floor_char_boundary(NAME_SIZE_MAX)].into()),
            command,
            idempotency_key: key.map(|key| format!("{key} {name}")),
            stores: stores_for(connection, urls)?,
            ..self.base.clone()
        })
    }

    /// Runs a job that lists the objects of each URL. Each URL has at least one object.
    pub(crate) fn list(
        &self,
        connection: &mut Connection,
        notes: &dyn Notes,
        urls: &[&str],
    ) -> Result<Vec<Vec<RemoteObject>>, Failure> {
        let what = match urls {
            [] => return Ok(Vec::new()),
            [url] => format!("list {url}"),
            _ => format!("list {} URLs", urls.len()),
        };

        let mut request = self.request(connection, "list", urls, &["list"])?;
        let text: String = urls.iter().flat_map(|url| [url, "\0"]).collect();
        let stored = store_bytes(connection, text.as_bytes(), Default::default())?;
        request.stdin = Some(stored.address.to_string().into());

        let lines = run_for_output(connection, notes, request, &what)?;
        let lines = serde_json::Deserializer::from_slice(&lines).into_iter();
        let lines: Option<Vec<Vec<ListedObject>>> = lines.map(Result::ok).collect();
        let lines = lines.filter(|it| it.len() == urls.len() && it.iter().all(|it| !it.is_empty()));
        let malformed = || {
            Failure::new(
                ErrorCode::Protocol,
                format!("cannot {what}: the response is malformed"),
            )
        };

        // No earlier chunk has this version, so such an object is fetched for each new job.
        let key = self.base.idempotency_key.clone();
        let unversioned = format!(
            "{UNVERSIONED}{}",
            key.unwrap_or_else(|| JobId::now().to_string())
        );
        let object = |ListedObject {
                          path,
                          url,
                          version,
                          size,
                      }| RemoteObject {
            path,
            url,
            version: version.unwrap_or_else(|| unversioned.clone()),
            size,
        };
        let lines = lines.ok_or_else(malformed)?.into_iter();
        Ok(lines
            .map(|line| line.into_iter().map(&object).collect())
            .collect())
    }

    pub(crate) fn list_one(
        &self,
        connection: &mut Connection,
        notes: &dyn Notes,
        url: &str,
    ) -> Result<Vec<RemoteObject>, Failure> {
        Ok(self.list(connection, notes, &[url])?.concat())
    }

    /// Runs jobs that fetch one object, and returns its content.
    pub(crate) fn download(
        &self,
        connection: &mut Connection,
        notes: &dyn Notes,
        url: &str,
    ) -> Result<Vec<u8>, Failure> {
        let object = match &self.list_one(connection, notes, url)?[..] {
            [object] if object.path.is_empty() => object.clone(),
            _ => {
                return Err(Failure::usage(format!(
                    "{url} is a prefix, but one object is needed here"
                )));
            }
        };

        let size = object.size.map_or_default(|size| size.to_string());
        let mut request = self.request(connection, "read", &[url], &["get", "-"])?;
        let arguments = [&object.url, &object.version, &size].map(escape_placeholders);
        request.command.extend(arguments.map(Text));
        run_for_output(connection, notes, request, &format!("read {url}"))
    }
}

/// Stores a small file, which a job is to find at `path`.
fn store_bytes(
    connection: &mut Connection,
    bytes: &[u8],
    path: RelativePath,
) -> Result<StoredSource, Failure> {
    let (content, staged) = stage_reader(bytes)?;
    connection.store(content, &staged)?;
    Ok(StoredSource {
        address: FileAddress {
            file: staged.file,
            piece: None,
        },
        path,
        is_executable: false,
        modified_ns: None,
    })
}

/// Runs a transfer of one chunk, deletes its job, and returns its standard output. `what` follows
/// "cannot" in an error.
pub(crate) fn run_for_output(
    connection: &mut Connection,
    notes: &dyn Notes,
    mut request: JobRequest,
    what: &str,
) -> Result<Vec<u8>, Failure> {
    request.idempotency_key = None;
    let draft = connection.draft(&request, &mut Referents::default())?;
    let Submitted { job, number, .. } = connection.submit(&draft)?;
    notes.status(&format!("running job {number} to {what}"));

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
        let failure = Failure::new(ErrorCode::ChunksFailed, format!("cannot {what}: {why}"));
        return Err(failure.hint(format!("See: zg job logs {number} --stderr")));
    }

    let mut output_bytes = Vec::new();
    if let Some(address) = chunk.result.and_then(|result| result.bundle?.stdout()) {
        connection.read_to(address, &mut output_bytes)?;
    }
    connection.forget_job(job)?;

    Ok(output_bytes)
}

/// Collects the standard error of a transfer, and immediately forwards its notes about outages.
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

/// A line of a transfer's standard error, without the name of its program.
pub fn transfer_reason(line: &str) -> String {
    line.trim_start_matches("zg: ").to_owned()
}
