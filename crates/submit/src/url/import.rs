//! `--input URL`: a cached job that copies objects into the cluster's storage.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use client::quantity::size_text;
use client::report::{Failure, Notes};
use client::request::{
    CacheChoice, JobRequest, Referents, ResultNames, TableSource, TableSources, Text,
};
use client::{Connection, JobDraft};
use job::{
    FILE_COLUMN, NAMELESS_OBJECT, RemoteObject, above_wildcards, name_of_url, object_columns,
};
use serde_json::json;
use wire::ResultNaming;
use wire::job::TableFactor;
use wire::path::check_path;

use super::{Transfers, checked_source, split_target, store_bytes};
use crate::table;

/// A job that imports objects, and has not been submitted.
pub struct Import {
    pub draft: JobDraft,
    /// The value of `input` with which another job gets the objects.
    pub input: Text,
    pub imported: ImportedUrl,
    /// The URL and its size, for display.
    pub summary: String,
}

/// Where the job that asked for an import finds its objects.
#[derive(Clone)]
pub struct ImportedUrl {
    /// The URL without its wildcards.
    pub url: String,
    /// The path in the working directory.
    pub to: PathBuf,
}

impl Transfers {
    /// `--input URL[:DST]`: builds the job that imports the objects.
    pub fn import(
        &self,
        connection: &mut Connection,
        notes: &dyn Notes,
        word: &Text,
        referents: &mut Referents,
    ) -> Result<Import, Failure> {
        let (url, target) = split_target(checked_source(word, "--input")?);
        let objects = self.list_one(connection, notes, url)?;
        let is_single = objects.iter().all(|object| object.path.is_empty());
        check_paths(&objects)?;

        let request = self.import_request(connection, url, &objects, is_single)?;
        let draft = connection.draft(&request, referents)?;

        let source = if is_single { url } else { above_wildcards(url) };
        let name = name_of_url(source);
        let to = match target {
            Some(directory) if is_single && directory.ends_with('/') => {
                format!("{directory}{name}")
            }
            Some("." | "./") if is_single => name.to_owned(),
            Some("" | "." | "./") => {
                let message =
                    format!("--input {word}: the objects of a URL need a directory of their own");
                return Err(
                    Failure::usage(message).hint(format!("For example: --input {url}:data"))
                );
            }
            target => target.unwrap_or(name).to_owned(),
        };

        let results = if is_single {
            format!(".1/{NAMELESS_OBJECT}")
        } else {
            ".merged".into()
        };
        let count = objects.len();
        let size = size_text(objects.iter().filter_map(|object| object.size).sum());
        let summary = if is_single {
            format!("{url} ({size})")
        } else {
            format!("{url} ({count} objects, {size})")
        };
        Ok(Import {
            input: format!("job:{}{results}:{to}", draft.job).into(),
            imported: ImportedUrl {
                url: source.to_owned(),
                to: to.into(),
            },
            draft,
            summary,
        })
    }

    /// The request for a job with a chunk for each object. Stores its table, if that is large.
    fn import_request(
        &self,
        connection: &mut Connection,
        url: &str,
        objects: &[RemoteObject],
        is_single: bool,
    ) -> Result<JobRequest, Failure> {
        let columns = object_columns(FILE_COLUMN);
        let words = Vec::from_iter(columns.iter().map(|column| format!("{{{column}}}")));
        let arguments = Vec::from_iter(["get"].into_iter().chain(words.iter().map(String::as_str)));
        let mut request = self.request(connection, "import", &[url], &arguments)?;

        let mut cells = Vec::new();
        for RemoteObject {
            path,
            url,
            version,
            size,
        } in objects.iter().cloned()
        {
            // The name `-` would be standard output.
            let path = match &*path {
                _ if is_single => NAMELESS_OBJECT.to_owned(),
                "-" => "./-".to_owned(),
                _ => path,
            };
            let size = size.map_or_default(|size| size.to_string());
            cells.extend([path, url, version, size].map(String::into_bytes));
        }

        let (factor, file) = table::factor(columns, cells)?;
        request.table = TableSources(vec![TableSource::of(factor)]);
        if !file.is_empty() {
            let stored = store_bytes(connection, &file, TableFactor::input_path(0))?;
            request.input.push(stored.text());
        }

        request.cache = Some(if self.is_refresh {
            CacheChoice::Refresh
        } else {
            CacheChoice::Recent
        });
        request.result_names = Some(ResultNames(ResultNaming::Numbers));
        // Without a pattern, a file in `__pycache__` would not be kept.
        request.output = vec![serde_json::from_value(json!(words[0])).expect("it is a pattern")];
        Ok(request)
    }
}

/// Fails unless the objects below a URL can be the files of a directory.
pub(crate) fn check_paths(objects: &[RemoteObject]) -> Result<(), Failure> {
    let below = || objects.iter().filter(|object| !object.path.is_empty());
    let paths: BTreeSet<&Path> = below().map(|object| Path::new(&object.path)).collect();

    for RemoteObject { path, url, .. } in below() {
        check_path(path.as_bytes())
            .map_err(|error| Failure::usage(format!("{url} cannot be a file: {error}")))?;

        if Path::new(path)
            .ancestors()
            .skip(1)
            .any(|it| paths.contains(it))
        {
            let message = format!("{url} is below another object, so both cannot be files");
            return Err(Failure::usage(message)
                .hint("Select the objects with a pattern, or use --each-file"));
        }
    }
    Ok(())
}
