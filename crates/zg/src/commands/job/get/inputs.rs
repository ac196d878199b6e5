//! `zg job get --inputs`: copies the project that has computed the selected rows.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use client::escape::quoted;
use client::report::{Failure, listed};
use client::results::{ResultsOfJob, Selection};
use client::{Connection, StoredProject, json};
use serde_json::{Value, json};
use submit::local::refuse_url;
use terminal::context::CommandResult;
use terminal::output::Output;
use wire::ChunkSet;
use wire::job::{InputRole, LayerKind};

use crate::ui::directory::{check_is_new, write_directory};

pub(super) fn get_inputs(
    connection: &mut Connection,
    output: &Output,
    selection: Selection,
    directory: Option<PathBuf>,
) -> CommandResult {
    let selected = selection.divide(connection)?;
    let results = &selected.selection.results;
    if results.pattern.is_some() || results.chunks.state.is_some() {
        return Err(
            Failure::usage("--inputs copies a whole project").hint("Name only a job, or its rows")
        );
    }
    if let Some(directory) = &directory {
        refuse_url(directory, "Name a local directory")?;
    }

    let number = connection.job(&selected.found.number.to_string())?.number;
    let mut projects = BTreeMap::new();
    for part in &selected.parts {
        add_projects(connection, part, &mut projects)?;
    }
    if projects.is_empty() {
        let message = format!("job {number} has no stored project");
        return Err(Failure::usage(message).hint(format!("See: zg job info {number}")));
    }

    let path = directory.unwrap_or_else(|| format!("job-{number}-inputs").into());
    let has_several = projects.len() > 1;
    if has_several {
        check_is_new(&path)?;
        std::fs::create_dir(&path).map_err(|error| Failure::unwritable(&path, &error))?;
    }

    let mut values = Vec::new();
    let mut text = String::new();
    for (number, project) in &projects {
        let path = if has_several {
            path.join(format!("job-{number}"))
        } else {
            path.clone()
        };
        values.push(write_project(connection, output, project, &path)?);
        text += &format!("{} ({})\n", quoted(&path), json::tree_text(&project.tree));
    }

    let value = match values.as_slice() {
        [only] => only.clone(),
        _ => json!({ "path": path.to_string_lossy(), "versions": values }),
    };
    output.value("inputs", value, || text);
    Ok(0)
}

/// Adds the projects of the jobs that have computed the selected chunks, by the jobs' numbers.
fn add_projects(
    connection: &mut Connection,
    part: &ResultsOfJob,
    projects: &mut BTreeMap<u64, StoredProject>,
) -> Result<(), Failure> {
    let job = &part.job;
    let results = &part.selection.results;
    let mut own = match (&results.rows, &results.chunks.chunks) {
        (Some(rows), _) => rows.clone(),
        (None, Some(numbers)) => job.array.positions(numbers),
        (None, None) => ChunkSet::full(job.counts.total() as u32),
    };

    for (origin, kept) in connection.study_record(job)?.origins {
        let count = own.len();
        own.subtract(&kept.chunks);
        if own.len() < count && !projects.contains_key(&origin) {
            let project = connection.project_of_origin(job, origin, &kept)?;
            projects.extend(project.map(|project| (origin, project)));
        }
    }
    if !own.is_empty() {
        projects.extend(
            connection
                .stored_project(job)?
                .map(|project| (job.number, project)),
        );
    }
    Ok(())
}

/// Writes a project, and returns its description for `--json`.
fn write_project(
    connection: &mut Connection,
    output: &Output,
    project: &StoredProject,
    path: &Path,
) -> Result<Value, Failure> {
    connection.on_progress = output.transfer_progress(connection.clock());
    write_directory(connection, &project.tree, path)?;

    let deleted = Vec::from_iter(deleted_parts(project));
    if !deleted.is_empty() {
        output.note(&format!("zg: no longer stored: {}", deleted.join(", ")));
    }
    if !project.listed_only.is_empty() {
        let names = listed(project.listed_only.iter().map(quoted));
        output.note(&format!("zg: listed, but not stored: {names}"));
    }

    let not_stored = Vec::from_iter(
        project
            .listed_only
            .iter()
            .map(|path| path.to_string_lossy()),
    );
    Ok(json!({
        "path": path.to_string_lossy(),
        "tree": json::tree(&project.tree),
        "deleted": deleted,
        "not_stored": not_stored,
    }))
}

/// Describes the parts of a project that have been deleted.
fn deleted_parts(project: &StoredProject) -> BTreeSet<&'static str> {
    const REQUESTED: &str = "files that were uploaded on request";

    let mut parts = BTreeSet::new();
    for layer in &project.deleted_layers {
        parts.insert(match InputRole::of(layer.as_bytes()) {
            InputRole::Layer(LayerKind::LargeFiles) => "the project's files over 1 MiB",
            InputRole::Layer(LayerKind::Hints) => REQUESTED,
            _ => "files of --input or of the table",
        });
    }
    parts.extend((project.deleted_uploads > 0).then_some(REQUESTED));
    parts
}
