//! Compares the definitions of two jobs, for `--resume` and `zg job explain`.

use std::collections::{BTreeMap, BTreeSet};

use wire::FileId;
use wire::job::{Input, InputRole};
use wire::path::RelativePath;

use crate::escape::printable;
use crate::report::Failure;
use crate::{ClientError, Connection, JobDraft, SentFiles, first_difference};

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
/// files of both jobs must be stored.
pub fn changed_input(
    connection: &mut Connection,
    earlier: &JobDraft,
    new: &JobDraft,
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
        let [old, tree] =
            [earlier, new].map(|draft| unless_gone(connection.input_tree(draft, path)));
        let changed = match old?.flatten().zip(tree?.flatten()) {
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
