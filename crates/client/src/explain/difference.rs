//! Compares the definitions of two jobs, for `--resume` and `zg job explain`.

use std::collections::{BTreeMap, BTreeSet};

use content::tree::Tree;
use wire::FileId;
use wire::job::{HostAccess, Input, InputRole, JobSpec};
use wire::path::RelativePath;

use crate::escape::printable;
use crate::report::Failure;
use crate::{ClientError, Connection, JobDraft, SentFiles, first_difference};

/// The trees and layers of a job that has not been submitted.
pub type LocalTrees<'a> = BTreeMap<FileId, &'a Tree<Vec<u8>>>;

/// The name of the change if two jobs have different commands.
pub const COMMAND: &str = "the command";

/// The options in the key of `--cache` that differ, except for those that describe the workspace.
pub fn changed_options(earlier: &JobDraft, new: &JobDraft) -> Vec<String> {
    let before = &earlier.spec;
    let now = &new.spec;
    let sandbox_of = |spec: &JobSpec| HostAccess {
        writable: None,
        ..spec.host.clone()
    };

    let parts = [
        (
            before.command.arguments != now.command.arguments
                || before.command.replace != now.command.replace
                || before.command.is_noop != now.command.is_noop
                || earlier.program != new.program,
            COMMAND,
        ),
        (
            before.command.secrets != now.command.secrets,
            "the names of the secrets",
        ),
        (before.outputs.patterns != now.outputs.patterns, "--output"),
        (before.project.is_copy != now.project.is_copy, "--copy"),
        (
            before.project.workspace.is_some() != now.project.workspace.is_some(),
            "whether the job has a workspace",
        ),
        (
            before.command.submit_dir != now.command.submit_dir && now.project.workspace.is_some()
                || before.project.project_dir != now.project.project_dir,
            "the path of the project directory",
        ),
        (
            before.project.program != now.project.program,
            "the path of the program",
        ),
        (sandbox_of(before) != sandbox_of(now), "the sandbox"),
        (
            before.table.is_empty() && before.array.count() != now.array.count(),
            "the size of the array",
        ),
    ];

    let changed = parts.into_iter().filter(|(has_changed, _)| *has_changed);
    changed.map(|(_, name)| name.to_owned()).collect()
}

/// The environment variables that differ, as `$NAME`.
pub fn changed_variables(earlier: &JobDraft, new: &JobDraft) -> Vec<String> {
    let before = &earlier.spec.command;
    let now = &new.spec.command;

    let mut changed = BTreeSet::new();
    for (before, now) in [
        (&before.environment, &now.environment),
        (&before.chunk_environment, &now.chunk_environment),
    ] {
        let names = before.keys().chain(now.keys());
        changed.extend(names.filter(|name| before.get(*name) != now.get(*name)));
    }

    let names = changed
        .into_iter()
        .filter(|it| !job::environment_variables::is_ours(it));
    names.map(|name| format!("${}", printable(name))).collect()
}

/// The first path among the shared inputs outside the workspace whose content or mode differs. The
/// files of both jobs must be stored, except for the trees in `local`.
pub fn changed_input(
    connection: &mut Connection,
    earlier: &JobDraft,
    new: &JobDraft,
    local: &LocalTrees<'_>,
) -> Result<Option<String>, Failure> {
    let inputs = |draft: &JobDraft| -> BTreeMap<RelativePath, (FileId, Input)> {
        let all = draft.inputs.iter().zip(&draft.spec.inputs.files);
        let shared = all.filter(|(_, input)| {
            input.role() != InputRole::ChunkFiles && !input.is_layer() && !input.role().is_table()
        });
        shared
            .map(|(file, it)| {
                (
                    it.path.clone(),
                    (
                        *file,
                        Input {
                            modified_ns: None,
                            ..it.clone()
                        },
                    ),
                )
            })
            .collect()
    };

    let before = inputs(earlier);
    let now = inputs(new);
    for path in before
        .keys()
        .chain(now.keys())
        .filter(|path| before.get(*path) != now.get(*path))
    {
        let role = InputRole::of(path.as_bytes());
        let shown = match role {
            InputRole::Mount(path) => path.as_os_str().as_encoded_bytes(),
            _ => path.as_bytes(),
        };
        let old = unless_gone(connection.input_tree(earlier, path))?.flatten();
        let tree = match now.get(path).and_then(|(file, _)| local.get(file)) {
            Some(tree) => Some(Tree::clone(tree)),
            None => unless_gone(connection.input_tree(new, path))?.flatten(),
        };
        let changed = match old.zip(tree) {
            // Trees also differ if only their timestamps do.
            Some((old, tree)) => first_difference(
                &SentFiles::of_tree(&old, shown),
                &SentFiles::of_tree(&tree, shown),
            )
            .map(printable),
            None if path.is_empty() => Some("the project directory".into()),
            None if role == InputRole::Stdin => Some("standard input".into()),
            None => Some(printable(shown.strip_prefix(b".zg/").unwrap_or(shown))),
        };
        if changed.is_some() {
            return Ok(changed);
        }
    }
    Ok(None)
}

/// Maps the error to `None` if the item was deleted, or if this account may not read it.
pub fn unless_gone<T>(found: Result<T, ClientError>) -> Result<Option<T>, Failure> {
    match found {
        Err(error) if error.affects_all() => Err(error.into()),
        found => Ok(found.ok()),
    }
}
