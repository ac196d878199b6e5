//! `worker:[NAME]/PATH`: a directory that chunks read in place on their worker.
//!
//! A short job looks for the directory on each worker that may run the chunks, and lists it. The
//! chunks then run only on the workers that have it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use client::escape::quoted;
use client::report::{Failure, listed};
use client::request::Text;
use client::{Connection, JobRequest};
use content::PathPattern;
use job::{can_be_covered, escape_placeholders};
use wire::path::as_path;
use wire::{NodeState, Role};

use super::DraftBuilder;
use crate::table::WORKER_PREFIX;
use crate::url::run_for_output;
use crate::workspace::sharing::Sharing;

/// Maximum number of workers on which a directory is looked for.
const SEARCHED_MAX: usize = 64;

/// Prints a `+` if the directory exists, and then the paths that `find` selects in it.
const SCRIPT: &str =
    r#"test -d "$0" || exit 0; printf +; test $# = 0 || find -H "$0" "$@" -print0"#;

/// The directories of workers that one job reads.
#[derive(Default)]
pub(super) struct WorkerData {
    pub directories: Vec<PathBuf>,
    /// The workers that have all of them; `None` if any worker will do.
    workers: Option<BTreeSet<String>>,
}

struct WorkerPath<'a> {
    worker: Option<&'a str>,
    pattern: &'a str,
    /// The part of `pattern` before its first wildcard or placeholder.
    directory: &'a Path,
}

impl<'a> WorkerPath<'a> {
    fn parse(word: &'a Text) -> Result<Self, Failure> {
        let wrong = || {
            Failure::usage(format!(
                "{word} does not name a directory outside the system"
            ))
            .hint("For example: worker:/data/reads, or worker:NAME/data/reads for one worker")
        };
        let rest = str::from_utf8(&word.0[WORKER_PREFIX.len()..]).map_err(|_| wrong())?;
        let (worker, pattern) = rest.split_at(rest.find('/').ok_or_else(wrong)?);
        let pattern = pattern.trim_end_matches('/');

        let mut above = Path::new(pattern).ancestors();
        let directory = above.find(|path| !PathPattern::has_wildcard(&path.to_string_lossy()));
        Ok(Self {
            worker: Some(worker.trim_end_matches(':')).filter(|name| !name.is_empty()),
            pattern,
            directory: directory
                .filter(|path| can_be_covered(path))
                .ok_or_else(wrong)?,
        })
    }

    /// The arguments with which `find` lists all paths that could match.
    fn search(&self) -> Vec<String> {
        let inner = &self.pattern[self.directory.as_os_str().len()..];
        let mut words = Vec::new();
        if !inner.contains("**") {
            words.extend([
                "-maxdepth".to_owned(),
                inner.matches('/').count().to_string(),
            ]);
        }
        // As in a shell, wildcards do not match a leading dot.
        if !inner.is_empty() && !inner.contains("/.") {
            words.extend(["-mindepth", "1", "-name", ".*", "-prune", "-o"].map(String::from));
        }
        words
    }
}

impl DraftBuilder<'_> {
    /// Replaces such values of `--input` by their paths, and restricts the job to the workers that
    /// have all its directories. Call this after its table was read.
    pub(super) fn with_worker_data(
        &mut self,
        mut request: JobRequest,
    ) -> Result<JobRequest, Failure> {
        for position in 0..request.input.len() {
            let word = request.input[position].clone();
            if word.0.starts_with(WORKER_PREFIX.as_bytes()) {
                let path = WorkerPath::parse(&word)?;
                self.look_for(&request, &path, &[])?;
                request.input[position] = path.pattern.into();
            }
        }

        if let Some(workers) = &self.worker_data.workers {
            request.node = workers.iter().cloned().collect();
        }
        Ok(request)
    }

    /// The paths that match a value of `--each-file`, sorted.
    pub(super) fn files_on_workers(
        &mut self,
        request: &JobRequest,
        word: &Text,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let path = WorkerPath::parse(word)?;
        let pattern =
            PathPattern::new(path.pattern).map_err(|why| Failure::usage(why.to_string()))?;

        let mut by_files = BTreeMap::<Vec<Vec<u8>>, Vec<String>>::new();
        for (worker, listing) in self.look_for(request, &path, &path.search())? {
            let paths = listing.split(|byte| *byte == 0);
            let matches = paths.filter(|path| pattern.matches(as_path(path)));
            let mut files = Vec::from_iter(matches.map(Vec::from));
            files.sort();
            if !files.is_empty() {
                by_files.entry(files).or_default().push(worker);
            }
        }

        if by_files.len() > 1 {
            let names = Vec::from_iter(by_files.into_values().map(listed));
            let message = format!("{} differs between {}", path.pattern, names.join(" and "));
            return Err(
                Failure::usage(message).hint(format!("Name one: worker:NAME{}", path.pattern))
            );
        }
        let found = by_files.pop_first();
        let (files, names) = found.ok_or_else(|| Failure::no_match(&word.to_string()))?;
        if let Some(workers) = &mut self.worker_data.workers {
            workers.retain(|worker| names.contains(worker));
        }
        Ok(files)
    }

    /// Adds a directory to the job. Returns each worker that has it, with the output of `search`.
    fn look_for(
        &mut self,
        request: &JobRequest,
        path: &WorkerPath<'_>,
        search: &[String],
    ) -> Result<Vec<(String, Vec<u8>)>, Failure> {
        if request.image.is_some() || request.is_paid() {
            let message = "a paid job, or one in an image, cannot read the directories of a worker";
            return Err(Failure::usage(message));
        }

        let directory = quoted(path.directory);
        let candidates = self.candidates(request, path)?;
        let mut found = Vec::new();
        for worker in &candidates {
            let words = ["sh", "-c", SCRIPT].map(str::as_bytes).into_iter();
            let words = words.chain([path.directory.as_os_str().as_encoded_bytes()]);
            let words = words.chain(search.iter().map(String::as_bytes));
            let listing = JobRequest {
                command: words.map(|word| Text(escape_placeholders(word))).collect(),
                node: worker
                    .clone()
                    .map_or(request.node.clone(), |worker| vec![worker]),
                cpus: Some("0.01".parse().expect("it is a number of CPUs")),
                priority: request.priority,
                wait_for_workers: request.wait_for_workers,
                ..JobRequest::default()
            };

            let output = run_for_output(
                self.connection,
                self.notes,
                listing,
                &format!("list {directory}"),
            )?;
            if let Some(listing) = output.strip_prefix(b"+") {
                found.push((worker.clone().unwrap_or_default(), listing.to_vec()));
            }
        }

        if found.is_empty() {
            let names = listed(candidates.into_iter().flatten());
            let place = if names.is_empty() {
                "any worker"
            } else {
                &names
            };
            return Err(Failure::usage(format!(
                "there is no directory {directory} on {place}"
            )));
        }
        if candidates != [None] {
            self.worker_data.workers = Some(found.iter().map(|(name, _)| name.clone()).collect());
        }
        self.worker_data.directories.push(path.directory.to_owned());
        Ok(found)
    }

    /// The workers on which to look for a directory. `None` stands for any worker, if all have it on
    /// a network mount.
    fn candidates(
        &mut self,
        request: &JobRequest,
        path: &WorkerPath<'_>,
    ) -> Result<Vec<Option<String>>, Failure> {
        let sharing = match &self.sharing {
            Some(sharing) => sharing,
            None => self.sharing.insert(Sharing::detect(self.connection)?),
        };
        let mut common = sharing.shared.iter().chain(&sharing.of_workers);
        if path.worker.is_none() && common.any(|common| path.directory.starts_with(common)) {
            return Ok(vec![None]);
        }

        let mut names = match path.worker {
            Some(name) => vec![name.to_owned()],
            None => usable_workers(self.connection)?,
        };
        let earlier = self.worker_data.workers.as_ref();
        names.retain(|name| {
            (request.node.is_empty() || request.node.contains(name))
                && !request.exclude_node.contains(name)
                && earlier.is_none_or(|earlier| earlier.contains(name))
        });

        if names.len() > SEARCHED_MAX {
            let directory = quoted(path.directory);
            let message = format!(
                "{directory} would have to be looked for on more than {SEARCHED_MAX} workers"
            );
            return Err(Failure::usage(message).hint("Name the workers that have it with --node"));
        }
        Ok(names.into_iter().map(Some).collect())
    }
}

/// The names of the workers that could start a chunk of this account.
fn usable_workers(connection: &mut Connection) -> Result<Vec<String>, Failure> {
    let account = connection.own_account()?;
    let mut nodes = connection.nodes()?;
    nodes.retain(|node| node.role == Role::Worker && node.serves(account));
    nodes.retain(|node| node.state == NodeState::Up && !node.has_left);
    Ok(nodes.iter().map(|node| node.name.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(word: &str) -> Option<String> {
        let word = Text::from(word);
        let path = WorkerPath::parse(&word).ok()?;
        Some(format!(
            "{:?} {} {}",
            path.worker,
            path.directory.display(),
            path.search().join(" ")
        ))
    }

    #[test]
    fn a_path_is_searched_only_as_deep_as_its_pattern() {
        for (word, expected) in [
            ("worker:/data/big/", "None /data/big -maxdepth 0"),
            ("worker:h1/data/*/.a", "Some(\"h1\") /data -maxdepth 2"),
            (
                "worker:h1:/data/**/a",
                "Some(\"h1\") /data -mindepth 1 -name .* -prune -o",
            ),
        ] {
            assert_eq!(parts(word).as_deref(), Some(expected));
        }
        for word in [
            "worker:h1",
            "worker:/*",
            "worker:/usr/lib",
            "worker:/data/../etc",
        ] {
            assert_eq!(parts(word), None, "{word}");
        }
    }
}
