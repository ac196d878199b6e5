//! Builds the definition of a job: its request, with stored files and plain values in place of
//! everything that refers to this computer.
//!
//! This step is pure, and lists every field that differs from the completed request.

use std::collections::BTreeSet;
use std::path::Path;

use client::JobRequest;
use client::request::{After, Begin, CacheChoice, Text};
use wire::job::Project;

use crate::environment::Environment;
use crate::local::absolute_pattern;
use crate::mode::FileMode;
use crate::select::{ObservedJob, Selection};

/// The options of these names, without relative paths, local files, local times and `last`.
#[derive(Default)]
pub(super) struct PlainOptions {
    pub cwd: Option<Text>,
    pub stdout: Option<Text>,
    pub stderr: Option<Text>,
    pub begin: Option<Begin>,
    pub after: Vec<After>,
    pub cache: Option<CacheChoice>,
    pub program_file: Option<Text>,
    pub image: Option<Text>,
    pub stdin: Option<Text>,
    pub destination: Option<String>,
}

/// What a job gets because of its selection.
pub(super) struct Additions {
    /// All environment variables, including the inherited ones.
    pub environment: Environment,
    /// The values of `input` for the listing of its URLs, and for its trees.
    pub inputs: Vec<Text>,
    /// See `JobRequest::stores`.
    pub stores: Vec<String>,
}

pub(super) fn definition(
    job: ObservedJob<'_>,
    options: PlainOptions,
    selection: &Selection,
    additions: Additions,
) -> JobRequest {
    let request = job.request.clone();
    let here = &job.surroundings.here.path;

    let cwd = if job.mode.files == FileMode::InPlace {
        Some(Text(absolute_pattern(
            here,
            Path::new("."),
            &job.rows.names(),
        )))
    } else {
        options.cwd
    };
    let project = Project {
        is_copy: job.mode.copies(&request, &selection.project),
        ..selection.project.clone()
    };
    let places = (project != Project::default()).then(|| project.into());
    let mut in_place_inputs = request.in_place_inputs.clone();
    if request.is_cached() {
        in_place_inputs.extend(selection.in_place.iter().cloned());
    }

    let writable = writable(job, selection);

    JobRequest {
        writable,
        submit_dir: request.submit_dir.or(Some(here.into())),
        places: places.or(request.places),
        input: [job.inputs.stored.clone(), additions.inputs].concat(),
        software: Vec::new(),
        in_place_inputs,
        stores: additions.stores,
        env: additions.environment.variables,
        env_all: false,
        inherited: additions.environment.inherited,
        cwd,
        stdout: options.stdout,
        stderr: options.stderr,
        begin: options.begin,
        after: options.after,
        cache: options.cache,
        program_file: options.program_file,
        image: options.image,
        stdin: options.stdin,
        destination: options.destination,
        get: None,
        merge: false,
        ..request
    }
}

/// See `JobRequest::writable`. A printed definition has it already.
fn writable(job: ObservedJob<'_>, selection: &Selection) -> Option<Vec<Text>> {
    let ObservedJob {
        request,
        surroundings,
        mode,
        ..
    } = job;
    if request.submit_dir.is_some() && !request.is_typed() {
        return request.writable.clone();
    }
    if !request.has_read_only_machine() || mode.files.has_cwd() {
        return None;
    }

    let typed = request.writable.iter().flatten();
    let mut paths =
        BTreeSet::from_iter(typed.map(|path| surroundings.here.absolute(path.as_path())));
    paths.extend(mode.writable(request, surroundings, &selection.project));
    Some(paths.into_iter().map(Text::from).collect())
}
