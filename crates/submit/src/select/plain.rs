//! The local inputs of a job that do not keep their paths: all inputs of a job without a workspace,
//! and inputs that specify another destination.
//!
//! These inputs are copied up front, following symlinks that point elsewhere, and the user cannot
//! be prompted later. Hidden files are therefore omitted, and a file that needs consent causes the
//! job to be refused.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use client::escape::quoted;
use client::report::Failure;
use client::request::Text;
use job::{FilePlace, SpecError, can_be_covered};
use wire::job::{InputRole, MountKind};
use wire::path::{UserPath, check_path};
use wire::workspace::{JobWorkspace, WorkspaceRoot};

use super::chunk_files::{chunk_directories, unreachable_files};
use super::{JobFiles, SelectedTree, Selection, mount};
use crate::local::LocalInput;
use crate::tree::{FileSet, SymlinkRule, WalkRules};
use crate::workspace::environment_layer::Recognition;
use crate::workspace::policy::{Grants, UploadPolicy};
use crate::workspace::scan::{LocalEntry, Scan};
use crate::workspace::{Rule, places};

/// Selects the files of a job without a workspace.
pub(super) fn select(files: &JobFiles<'_>) -> Result<Selection, Failure> {
    let here = files.here;
    let mut inputs = files.job.inputs.local.clone();
    let mut has_project_dir = false;
    for input in inputs.iter_mut().filter(|input| input.is_unplaced) {
        if input.path.canonicalize().is_ok_and(|it| it == here.path) {
            input.to = PathBuf::new();
            has_project_dir = true;
        }
    }
    let program = program_input(files, &inputs)?;
    let executable = program.as_ref().map(|program| program.to.clone());
    inputs.extend(program);

    let mut grants = Grants {
        home: here.home.as_ref().map(Text::from),
        ..Grants::default()
    };
    let mut named = files.grant_inputs(&mut grants);
    named.extend(files.command.local_program.clone());
    grants.named = named.iter().flat_map(|it| it.canonicalize()).collect();
    let policy = UploadPolicy::new(&files.job.surroundings.rules, &grants);
    let scan = &mut Scan::new(&policy)?;

    let mut set = placed_inputs(scan, &inputs.iter().collect::<Vec<_>>(), files, None)?;
    if let Some(path) = &executable {
        set.make_executable(path);
    }

    let mut selection = Selection::default();
    for (role, set) in [
        (InputRole::File(Path::new("")), set),
        (InputRole::ChunkFiles, chunk_set(scan, files)?),
    ] {
        selection.trees.push(SelectedTree {
            path: role.path(),
            root: here.path.clone(),
            set,
            title: None,
            environment: None,
            recognition: Recognition::Unknown,
        });
    }

    let has_cwd = files.job.mode.files.has_cwd();
    let can_mount = files.job.request.image.is_none() && !has_cwd;
    let can_place = !has_cwd && can_be_covered(&here.path);
    if files.chunks.needs_own_path && !(can_mount && can_place) {
        return Err(unreachable_files());
    }
    if can_place && (has_project_dir || files.chunks.needs_own_path) {
        selection.project.project_dir = Some(Text::from(&here.path).0.into());
        let alias = here.typed.iter().filter(|_| can_mount);
        let mounts = alias.map(|alias| mount(alias, MountKind::ProjectDir));
        selection.project.mounts.extend(mounts);
    }

    let own = files.chunks.at_own_paths.iter();
    let outside = own.filter(|path| here.relative(path).is_none());
    let directories = chunk_directories(&outside.cloned().collect::<Vec<_>>(), can_mount)?;
    let mounts = directories
        .iter()
        .map(|it| mount(it, MountKind::ChunkFiles));
    selection.project.mounts.extend(mounts);
    Ok(selection)
}

/// The input for a program with a relative path, unless another input provides it.
fn program_input(
    files: &JobFiles<'_>,
    inputs: &[LocalInput],
) -> Result<Option<LocalInput>, Failure> {
    let Some(path) = &files.command.local_program else {
        return Ok(None);
    };
    let Some(inner) = files.here.relative(path) else {
        let message = format!(
            "the program {} is outside the project directory, and the job has no workspace",
            path.display()
        );
        return Err(Failure::usage(message)
            .hint("Copy it into the project directory, or run zg in its directory"));
    };

    let is_provided = inputs
        .iter()
        .any(|input| inner.starts_with(&input.to) && input.to != Path::new(""));
    Ok((!is_provided).then(|| LocalInput {
        path: path.clone(),
        to: inner.to_owned(),
        is_unplaced: false,
        is_matched: false,
    }))
}

/// The files of all chunks, each at its `FilePlace::key`.
fn chunk_set(scan: &mut Scan<'_>, files: &JobFiles<'_>) -> Result<FileSet, Failure> {
    let mut set = FileSet::default();
    for path in &files.chunks.sources {
        let place = match files.here.relative(path) {
            Some(inner) => FilePlace::Inside(inner.to_owned()),
            None => FilePlace::Outside(path.clone()),
        };
        add(&mut set, scan, &place.key(), path)?;
    }
    Ok(set)
}

/// Puts inputs at their paths in the working directory. If that is the `directory` of a workspace,
/// the result is a layer.
pub(super) fn placed_inputs(
    scan: &mut Scan<'_>,
    inputs: &[&LocalInput],
    files: &JobFiles<'_>,
    directory: Option<&Path>,
) -> Result<FileSet, Failure> {
    check_places(inputs, files)?;
    let mut inputs = inputs.to_vec();
    inputs.sort_by_key(|input| &input.to);

    let Some(directory) = directory else {
        let mut set = FileSet::default();
        for input in inputs {
            add(&mut set, scan, &input.to, &input.path)?;
        }
        return Ok(set);
    };

    let mut set = FileSet::layer();
    for input in inputs {
        let path = directory.join(&input.to);
        let above = path.ancestors().skip(1).find(|above| above.is_dir());
        let above = above.unwrap_or(directory);
        let real = above
            .canonicalize()
            .map_err(|error| Failure::io(above, &error))?;
        set.add_passed(&real);

        let to = real.join(path.strip_prefix(above).unwrap_or(&input.to));
        add(
            &mut set,
            scan,
            to.strip_prefix("/").unwrap_or(&to),
            &input.path,
        )?;
    }
    Ok(set)
}

/// Fails if two inputs take the same path, unless one is a part of the other anyway.
fn check_places(inputs: &[&LocalInput], files: &JobFiles<'_>) -> Result<(), Failure> {
    let stored = files.job.inputs.stored_paths.iter();
    let mut taken: Vec<(&Path, Option<PathBuf>)> = stored.map(|to| (to.as_path(), None)).collect();
    for input in inputs
        .iter()
        .filter(|it| !it.is_unplaced || it.to != Path::new(""))
    {
        check_path(input.to.as_os_str().as_encoded_bytes()).map_err(client::ClientError::from)?;
        taken.push((&input.to, Some(files.here.absolute(&input.path))));
    }
    taken.sort();

    for pair in taken.windows(2).filter(|pair| pair[0].0 != Path::new("")) {
        let [(above, source), (to, own)] = pair else {
            unreachable!("a window has two")
        };
        let is_part =
            |rest: &Path| own.is_some() && source.as_ref().map(|source| source.join(rest)) == *own;
        if to.strip_prefix(above).is_ok_and(|rest| !is_part(rest)) {
            let path = to.display().to_string();
            return Err(Failure::usage(SpecError::InputTwice { path }.to_string()).hint(
                "Give one of them another path with --input SRC:DST, or pass the directory that contains them",
            ));
        }
    }
    Ok(())
}

/// Adds the parts of a file or directory that the upload policy allows.
fn add(set: &mut FileSet, scan: &mut Scan<'_>, to: &Path, source: &Path) -> Result<(), Failure> {
    let real = source
        .canonicalize()
        .map_err(|error| Failure::unreadable(source, &error))?;
    let scan = RefCell::new(scan);
    let refused = RefCell::new(None);

    let skips = |path: &Path| {
        let mut scan = scan.borrow_mut();
        let id = scan.nearest(path);
        let entry = &scan[id];
        let is_hidden =
            entry.verdict.rule == Rule::Hide && entry.is_hidden || entry.is_own_secret();
        if is_hidden && path == real || !is_hidden && entry.needs_consent() {
            let shown = source.display().to_string();
            refused.borrow_mut().get_or_insert(refusal(&shown, entry));
        }
        is_hidden
    };
    let rules = WalkRules {
        symlinks: SymlinkRule::FollowLeaving,
        skips: Some(&skips),
        ..WalkRules::default()
    };

    if !skips(&real) {
        set.add(to, source, &rules)?;
    }
    refused.into_inner().map_or(Ok(()), Err)
}

/// Explains why the input `name` cannot be sent. The input is `entry`, contains it, or lies inside
/// it.
pub(super) fn refusal(name: &str, entry: &LocalEntry) -> Failure {
    let path = entry.path.display();
    if entry.verdict.is_ours || entry.is_own_secret() {
        return Failure::usage(format!(
            "{name} is never sent: {path} contains a cluster's secret keys"
        ))
        .hint("To send another file from there, copy it to another directory");
    }

    let (why, to_leave_out) = match entry.verdict.rule {
        Rule::Hide => ("is hidden", "choose inputs and patterns without it"),
        Rule::Send | Rule::Shared | Rule::Writable => {
            ("is not a regular file", "list it in .zgignore")
        }
        Rule::Ask => ("needs your consent", "list it in .zgignore"),
    };
    Failure::usage(format!("{name} cannot be sent: {path} {why}")).hint(format!(
        "To allow it: zg allow {}. To leave it out, {to_leave_out}",
        quoted(path_to_allow(entry))
    ))
}

/// The path that a consent prompt for this file would name, since the file may be one of a thousand
/// rows.
fn path_to_allow(entry: &LocalEntry) -> PathBuf {
    let home = places::home().filter(|home| entry.path.starts_with(home));
    let directory = entry.path.parent().filter(|it| can_be_covered(it));
    let root = home.as_deref().or(directory);
    let Some(root) = root.filter(|_| entry.needs_consent()) else {
        return entry.path.clone();
    };

    let workspace = JobWorkspace {
        home: home.as_deref().map(UserPath::from),
        roots: vec![WorkspaceRoot {
            path: root.into(),
            real: root.into(),
        }],
        ..JobWorkspace::default()
    };
    job::path_to_allow(&workspace, &entry.path).to_owned()
}
