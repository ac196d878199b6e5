//! Gives a job that is submitted again the files of its listed environments.

use client::escape::printable_path;
use client::report::Failure;
use client::{Connection, InputSource, JobDraft};
use content::Stamp;
use content::reads::is_bytecode;
use content::tree::Entry;
use content::workspace::{LayerEntry, Workspace};
use wire::job::{InputRole, LayerKind};
use wire::{FileAddress, FileId, JobId};

use super::background::stored_layer;
use super::environment_layer::{is_completed_by, pending};
use super::records::computer_id;

/// Adds to a draft the layers that were stored for the listed environments of the job `old`. Where
/// there is none, the files come from this computer, and must be unchanged.
pub fn complete_environments(
    connection: &mut Connection,
    old: JobId,
    draft: &mut JobDraft,
) -> Result<(), Failure> {
    let computer = computer_id(connection.cluster());

    for (listing, input) in draft
        .inputs
        .clone()
        .into_iter()
        .zip(draft.spec.inputs.files.clone())
    {
        let InputRole::Layer(LayerKind::ListedSoftware(number)) = input.role() else {
            continue;
        };
        let mut layers = draft.layers_of(LayerKind::Software(number));
        if layers.len() > 1 {
            continue;
        }

        let mut listed = Workspace::default();
        listed.push(connection.layer(listing)?);
        let mut candidates = connection.workspace_update(old, 0)?.layers;
        candidates.extend(stored_layer(computer, listing));

        match find_complete(connection, &listed, &candidates)? {
            Some(file) => {
                let staged =
                    connection.describe(&InputSource::Stored(FileAddress { file, piece: None }))?;
                let path = InputRole::Layer(LayerKind::Software(number)).path();
                layers.push((file, staged.to_input(path)));
                draft.replace_layers(LayerKind::Software(number), layers);
            }
            None => check_local(&listed, draft, computer)?,
        }
    }
    Ok(())
}

/// Finds a stored layer that has the listed version of all pending files.
fn find_complete(
    connection: &mut Connection,
    listed: &Workspace,
    candidates: &[FileId],
) -> Result<Option<FileId>, Failure> {
    // A smaller layer cannot have that many entries.
    let length_min = (pending(listed).count() * size_of::<Entry>()) as u64;

    for file in candidates.iter().rev() {
        if connection
            .file(*file)?
            .is_none_or(|record| record.length < length_min)
        {
            continue;
        }

        if is_completed_by(listed, connection.layer(*file)?) {
            return Ok(Some(*file));
        }
    }
    Ok(None)
}

/// Fails unless this is the computer of the job, and has the listed version of each file.
fn check_local(listed: &Workspace, draft: &JobDraft, computer: wire::Hash) -> Result<(), Failure> {
    let Some(origin) = draft
        .spec
        .project
        .workspace
        .as_ref()
        .map(|workspace| &workspace.origin)
    else {
        return Ok(());
    };
    let has_changed = |at: &LayerEntry| {
        let entry = listed.entry(*at);
        let path = listed.path(*at);
        !is_bytecode(&path)
            && !path
                .symlink_metadata()
                .is_ok_and(|found| Stamp::of(&found).matches(entry.length(), entry.modified()))
    };

    let why = if origin.computer != computer {
        format!(
            "only {} has its files",
            client::escape::printable(origin.name.as_bytes())
        )
    } else if let Some(at) = pending(listed).find(has_changed) {
        format!("{} has changed since", printable_path(&listed.path(at)))
    } else {
        return Ok(());
    };
    let message = format!("the job's environment is not stored, and {why}");
    Err(Failure::usage(message).hint("Repeat the original command"))
}
