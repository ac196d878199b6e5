//! `zg job get` and `--get`: copies results to a local directory, or has transfer jobs write them
//! to a URL. The content of a local file is never lost without `--force`.

mod appends;
mod check;
mod destination;
mod directory;
mod merged;
mod plan;
mod to_url;
mod tree;
mod write;

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use client::Connection;
use client::report::{Failure, Notes, title_of};
use client::results::{ResultsOfJob, SelectedResults, missing};
use wire::path::as_path;

pub use check::check_target;
use directory::LocalResults;
use merged::MergedResults;
pub use to_url::{check_selection, submit_writes};
pub use tree::get_tree;

#[derive(Clone, Copy)]
pub struct DownloadOptions {
    /// The value of `--merge`.
    pub merge: bool,
    /// The value of `--force`.
    pub force: bool,
    /// Asks the user a question, and returns true if the user agrees.
    pub confirm: fn(&str) -> bool,
}

pub struct Downloaded {
    /// The exit code of the command.
    pub exit: u8,
    /// `None` if there were no results.
    pub summary: Option<Summary>,
}

/// What a download has written.
pub struct Summary {
    pub path: PathBuf,
    pub files: u64,
    pub bytes: u64,
    /// A message for each file that could not be written or deleted.
    pub failed: Vec<String>,
    /// The protected paths that were neither written nor deleted.
    pub left_out: BTreeSet<PathBuf>,
}

/// Copies the selected results to a directory. By default, it is named after the job.
pub fn download(
    connection: &mut Connection,
    notes: &dyn Notes,
    selected: &SelectedResults,
    mut directory: Option<PathBuf>,
    options: DownloadOptions,
) -> Result<Downloaded, Failure> {
    let SelectedResults {
        found,
        selection,
        parts,
    } = selected;
    let typed = directory.clone();
    let mut listings = Vec::new();
    for part in parts {
        let ResultsOfJob { job, below, .. } = part;
        let mut pages = part.selection.pages(connection, notes, job)?;
        if let Some(table) = &part.table {
            pages.names.set_table(table.clone())?;
        }
        if let Some(path) = &typed {
            let prefix = as_path(pages.names.take_template(path.as_os_str().as_bytes()));
            let prefix = if prefix.is_empty() {
                Path::new(".")
            } else {
                prefix
            };
            directory = Some(prefix.into());
        }
        if pages.names.has_template() && below.is_some() {
            return Err(check::template_for_graph());
        }
        if !selection.results.is_single() || pages.names.has_template() {
            pages.names.check(options.merge)?;
        }
        listings.push((part, pages));
    }

    let mut local = LocalResults::new(connection, found, directory, options)?;
    let is_one_chunk = matches!(&listings[..], [(.., pages)] if pages.is_single());
    local.applies_deletions =
        selection.results.pattern.is_none() && (is_one_chunk || options.merge);
    let prefix = listings
        .iter()
        .find_map(|(.., pages)| pages.partial_directory());
    let prefix = prefix.map_or_default(|state| format!("{state}/"));
    let has_directories = listings
        .iter()
        .any(|(.., pages)| pages.names.has_directories());
    if selection.is_whole() && has_directories && !options.merge {
        local.look_for_leftovers();
    }

    connection.catch_signals();
    let mut progress = notes.transfer_progress(connection.clock());
    let mut total = 0;
    let mut merged = MergedResults::default();
    for (part, mut pages) in listings {
        let ResultsOfJob { job, below, .. } = part;
        local.check_source(connection, job)?;
        let mut count = 0;
        while let Some(mut page) = pages.next(connection)? {
            count += page.len();
            if let Some(below) = &below {
                for result in &mut page {
                    result.path = [below, &b"/"[..], result.path.as_bytes()].concat().into();
                }
            }
            if options.merge {
                merged.add(job.job, page);
            } else if !page.is_empty() {
                local.write(connection, job, page)?;
            }
            if let Some(progress) = &mut progress {
                progress(local.fetched.bytes, None);
            }
        }

        if selection.is_whole() && part.selection.is_whole() && pages.damaged.is_empty() {
            local.remove_stale(
                job,
                as_path(below.as_deref().unwrap_or_default()),
                &mut pages.names,
            )?;
        }

        if count == 0 && below.is_none() && parts.len() == 1 {
            local.note_omissions(notes);
            let exit = missing::report(
                notes,
                job,
                &pages,
                count,
                selection.results.pattern.is_some(),
            )?;
            if exit == 0 && selection.is_whole() {
                connection.mark_downloaded([job].into_iter())?;
            }
            return Ok(Downloaded {
                exit,
                summary: None,
            });
        }

        total += count;
        local.fetched.failed.append(&mut pages.damaged);
        if count > 0 {
            missing::note_unfinished(notes, job, &pages);
        } else if pages.unfinished > 0 {
            notes.note(&format!(
                "zg: skipped job {}, which has not finished",
                title_of(job)
            ));
        }
    }

    if options.merge {
        local.write_merged(connection, merged, prefix.as_bytes())?;
    }
    let has_failed = local.has_failed();
    missing::report_failures(notes, &local.fetched.failed);
    let mut exit = u8::from(has_failed || local.is_incomplete());
    let mut summary = None;
    if total == 0 && !has_failed {
        exit = missing::report_empty_graph(notes, found);
    } else {
        local.note_omissions(notes);
        summary = Some(local.summary());
    }
    if exit == 0 && selection.is_whole() {
        let whole = parts.iter().filter(|part| part.selection.is_whole());
        connection.mark_downloaded(whole.map(|part| &part.job))?;
    }
    Ok(Downloaded { exit, summary })
}
