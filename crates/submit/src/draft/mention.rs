//! Finds `$ZG_CHUNK` and `$ZG_CHUNK_COUNT` in the command and in the files of this computer.

use std::fs::File;
use std::path::PathBuf;

use client::JobRequest;
use client::request::Text;
use content::{SEARCHED_DATA_SIZE, SearchedFile};
use wire::job::{CHUNK_FILES_PATH, as_path};
use wire::reads::{Access, COUNT_WORD, NUMBER_WORD};
use wire::workspace::{LAYERS_PATH, ROWS_LAYER_PATH, SOFTWARE_LAYER_PATH};

use crate::project::command_paths::words;
use crate::project::{PlannedTree, ProjectPlan};

/// What is searched besides the command. Each includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// The inputs outside the view that all chunks share.
    Inputs,
    /// The programs of environments.
    Software,
    /// The rest of the view, for a job whose workers do not record what is read.
    Workspace,
}

/// The first file that mentions a variable, or the words "the command".
pub(super) fn find(
    request: &JobRequest,
    plan: &mut ProjectPlan,
    variable: Access,
    scope: Scope,
) -> Option<PathBuf> {
    let word = Text::from(if variable == Access::ChunkCount {
        COUNT_WORD
    } else {
        NUMBER_WORD
    });
    let arguments = request.command.iter().chain(&request.shell);
    let has_own_program = request.program.is_some() || request.program_file.is_some();
    if has_own_program || arguments.clone().any(|it| word.is_in(&it.0)) {
        return Some("the command".into());
    }

    // A file that the command names may be a program, whatever its name and size.
    if scope == Scope::Workspace {
        let mut paths = arguments.flat_map(|it| words(&it.0));
        if let Some(path) = paths.find(|path| is_in_file(path, variable)) {
            return Some(as_path(&path).to_owned());
        }
    }

    plan.trees
        .iter_mut()
        .find_map(|PlannedTree { path, set, .. }| {
            let (needed, all) = match &path[..] {
                CHUNK_FILES_PATH => return None,
                ROWS_LAYER_PATH => (Scope::Workspace, false),
                path if path.starts_with(SOFTWARE_LAYER_PATH) => (Scope::Software, false),
                path if path.starts_with(LAYERS_PATH) => (Scope::Workspace, true),
                _ => (Scope::Inputs, true),
            };
            (scope >= needed).then(|| set.mentions(variable, all))?
        })
}

fn is_in_file(path: &[u8], variable: Access) -> bool {
    let file = SearchedFile {
        path,
        is_executable: false,
    };
    let search = || file.variables(File::open(as_path(path)), SEARCHED_DATA_SIZE);
    as_path(path).is_file() && search().contains(&variable)
}
