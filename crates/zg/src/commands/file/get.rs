//! `zg file get`.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Args;
use client::escape::printable_path;
use client::quantity::size_text;
use client::report::Failure;
use client::{ClientError, Connection, ReadError, json};
use serde_json::json;
use submit::local::{TO_WRITE, refuse_url};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::record::FileRecord;
use wire::{FileAddress, FileClass};

use super::cat::cat;
use crate::ui::directory::{partial_path, write_directory};

/// Copy a stored file or directory to this machine
#[derive(Args)]
pub struct GetCommand {
    /// UUID of the file, or UUID@OFFSET+LENGTH for a part of it
    address: FileAddress,
    /// Destination; - is standard output [default: the UUID, in this directory]
    path: Option<PathBuf>,
}

impl GetCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        connection.on_progress = output.transfer_progress(connection.clock());
        let Self { address, path } = self;

        if let Some(path) = &path {
            refuse_url(path, TO_WRITE)?;
        }
        let path = path.unwrap_or_else(|| address.file.to_string().into());
        if path.as_os_str() == "-" {
            return cat(connection, address);
        }

        if address.piece.is_none()
            && let Some(record) = connection.file(address.file)?
            && record.class == FileClass::Tree
        {
            return get_tree(connection, output, &record, &path);
        }
        if path.is_dir() {
            return Err(Failure::usage(format!("{} is a directory", path.display()))
                .hint("Specify the file to write"));
        }

        let length = write_to(connection, address, &path)?;
        let value =
            json!({ "id": address.to_string(), "length": length, "path": path.to_string_lossy() });
        output.value("file", value, || {
            format!("{} ({})", printable_path(&path), size_text(length))
        });
        Ok(0)
    }
}

fn get_tree(
    connection: &mut Connection,
    output: &Output,
    record: &FileRecord,
    path: &Path,
) -> CommandResult {
    let tree = connection.tree(record.file, record.length)?;
    write_directory(connection, &tree, path)?;

    let mut value = json!({ "id": record.file.to_string(), "path": path.to_string_lossy() });
    value["tree"] = json::tree(&tree);
    output.value("file", value, || {
        format!("{} ({})", printable_path(path), json::tree_text(&tree))
    });
    Ok(0)
}

/// Writes the file to `path` and returns its length.
fn write_to(
    connection: &mut Connection,
    address: FileAddress,
    path: &Path,
) -> Result<u64, Failure> {
    let failed = |error: io::Error| Failure::unwritable(path, &error);
    // Symlinks are followed, as by cp.
    let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        // Write directly to a device or pipe. A rename would replace it, and root could even
        // replace /dev/null.
        let mut device = std::fs::File::options()
            .write(true)
            .open(path)
            .map_err(failed)?;
        return connection
            .read_to(address, &mut device)
            .map_err(Failure::from);
    }

    // The file appears under its name only when it is complete.
    let (fresh, mut file) = open_partial(path, address).map_err(failed)?;
    let copied = match address.piece {
        None => connection.read_rest(address.file, &mut file),
        Some(_) => connection.read_to(address, &mut file),
    };

    let can_resume = matches!(
        copied,
        Err(ReadError::Client(
            ClientError::NoStorage { .. } | ClientError::NoMaster { .. } | ClientError::Interrupted
        ))
    );
    let copied = copied.map_err(Failure::from);
    let copied = copied.and_then(|length| {
        std::fs::rename(&fresh, path)
            .map(|()| length)
            .map_err(failed)
    });
    if copied.is_err() && (!can_resume || address.piece.is_some()) {
        // Ignore errors from the cleanup, so that the original error is reported.
        let _ = std::fs::remove_file(&fresh);
    }
    copied
}

/// Opens the temporary file for `path`. To resume the download of a whole file, the temporary file
/// of an earlier attempt is reused, unless another process is writing to it.
fn open_partial(path: &Path, address: FileAddress) -> io::Result<(PathBuf, File)> {
    if address.piece.is_none() {
        let name = address.file.to_string();
        let part = partial_path(path, &name[..8]);
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&part)?;
        // The previous owner of the lock may have renamed the file in the meantime.
        let is_ours = || {
            part.metadata()
                .is_ok_and(|named| file.metadata().is_ok_and(|ours| named.ino() == ours.ino()))
        };
        if file.try_lock().is_ok() && is_ours() {
            return Ok((part, file));
        }
    }

    let part = partial_path(path, &std::process::id().to_string());
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .open(&part)?;
    Ok((part, file))
}
