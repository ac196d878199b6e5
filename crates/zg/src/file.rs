//! `zg file`: store, read, keep and delete files.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use client::quantity::{parse_duration_ms, size_text};
use client::{
    Checked, ClientError, Connection, FileSet, HashIndex, LinkRule, LocalTree, ReadError, Trust,
    WalkRules, shape,
};
use serde_json::json;
use wire::record::FileRecord;
use wire::{ErrorCode, FileAddress, FileClass, FileId};

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::output::{Output, fields, local_time, printable};
use super::transfer::{TO_READ, TO_WRITE, refuse_url};

#[derive(Subcommand)]
pub enum FileCommand {
    /// Store a file or directory
    Put {
        /// File or directory to store; - reads standard input
        path: PathBuf,
        /// Keep the file at least this long, even if unused
        #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
        pin: u64,
        /// Name to show in `zg file ls` [default: the file's name]
        #[arg(long)]
        name: Option<OsString>,
        /// Leave out files of a directory, as in .gitignore, e.g. '*.o'; can be repeated
        #[arg(long, value_name = "GLOB")]
        exclude: Vec<String>,
        /// Follow symlinks in a directory and store their targets
        #[arg(long)]
        follow: bool,
    },
    /// Copy a stored file or directory to this machine
    Get {
        /// UUID of the file, or UUID@OFFSET+LENGTH for a part of it
        address: FileAddress,
        /// Destination; - is standard output [default: the UUID, in this directory]
        path: Option<PathBuf>,
    },
    /// Print a stored file
    Cat {
        /// UUID of the file, or UUID@OFFSET+LENGTH for a part of it
        address: FileAddress,
    },
    /// Show the details of a stored file
    #[command(visible_alias = "info")]
    Stat {
        /// UUID of the file
        file: FileId,
    },
    /// List stored files
    ///
    /// Lists the files that users have stored with `zg file put` or on the web page.
    #[command(visible_alias = "list")]
    Ls {
        /// Include inputs and results of jobs, and files of the cluster itself
        #[arg(short, long)]
        all: bool,
    },
    /// Keep a stored file for some time, even if unused
    Pin {
        /// UUID of the file
        file: FileId,
        /// Keep the file this long from now on
        #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
        pin: u64,
    },
    /// Unpin a stored file, so that it may be deleted one day after its last use
    Unpin {
        /// UUID of the file
        file: FileId,
    },
    /// Delete stored files that are not in use
    ///
    /// An input is in use until its job has ended, and an output until its job is forgotten.
    Rm {
        /// UUIDs of the files
        #[arg(required = true)]
        files: Vec<FileId>,
    },
    /// Verify the copies of stored files, and replace damaged ones
    Fsck {
        /// UUIDs of the files [default: all files]
        files: Vec<FileId>,
    },
}

impl FileCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let mut connection = context.connect()?;
        let output = &context.output;
        connection.on_progress = output.transfer_progress(connection.clock());
        match self {
            Self::Put {
                path,
                pin,
                name,
                exclude,
                follow,
            } => {
                refuse_url(&path, TO_READ)?;
                let name = name.unwrap_or_else(|| name_of(&path)).into_vec();
                let links = if follow {
                    LinkRule::Follow
                } else {
                    LinkRule::Keep
                };
                let rules = WalkRules {
                    ignore_files: &[client::ZG_IGNORE],
                    exclude: &exclude,
                    links,
                    ..WalkRules::default()
                };
                let file = put(&mut connection, output, &path, &rules)?;
                Ok(connection
                    .pin_file(file, pin.div_ceil(1_000).max(1), Some(&name))
                    .map(|()| 0)?)
            }
            Self::Get { address, path } => get(&mut connection, output, address, path),
            Self::Cat { address } => cat(&mut connection, address),
            Self::Stat { file } => stat(&mut connection, output, file),
            Self::Ls { all } => list(&mut connection, output, all),
            Self::Pin { file, pin } => {
                self::pin(&mut connection, output, file, pin.div_ceil(1_000))
            }
            Self::Unpin { file } => self::pin(&mut connection, output, file, 0),
            Self::Rm { files } => remove(&mut connection, output, &files),
            Self::Fsck { files } => check(&mut connection, output, &files),
        }
    }
}

/// Returns the default name under which `path` is stored.
fn name_of(path: &Path) -> OsString {
    if path.as_os_str() == "-" {
        return "stdin".into();
    }
    // The path may end with `..`.
    let real = path.canonicalize().unwrap_or_default();
    path.file_name()
        .or(real.file_name())
        .unwrap_or(path.as_os_str())
        .to_owned()
}

fn put(
    connection: &mut Connection,
    output: &Output,
    path: &Path,
    rules: &WalkRules<'_>,
) -> Result<FileId, Failure> {
    let staged = if path.as_os_str() == "-" {
        connection.put_reader(io::stdin().lock())?
    } else {
        let metadata = path
            .metadata()
            .map_err(|error| Failure::unreadable(path, &error))?;
        if metadata.is_dir() {
            return put_tree(connection, output, path, rules);
        }
        if !metadata.is_file() {
            let hint = format!("Pipe its content: zg file put - < {}", path.display());
            return Err(
                Failure::usage(format!("{} is not a regular file", path.display())).hint(hint),
            );
        }
        connection.put_file(path)?
    };
    output.value(
        "file",
        shape::put_file(staged.file, staged.length, staged.hash).into(),
        || staged.file.to_string(),
    );
    Ok(staged.file)
}

fn put_tree(
    connection: &mut Connection,
    output: &Output,
    path: &Path,
    rules: &WalkRules<'_>,
) -> Result<FileId, Failure> {
    let mut set = FileSet::default();
    set.add(Path::new(""), path, rules)?;
    let tree = LocalTree::read(path, &set, &mut HashIndex::default())?;
    let staged = tree.staged();
    if connection.put_tree(&tree, Trust::Nothing)? {
        output.note(&format!(
            "stored {} ({})",
            path.display(),
            shape::tree_text(tree.tree())
        ));
    }
    let mut value =
        serde_json::Value::from(shape::put_file(staged.file, staged.length, staged.hash));
    value["tree"] = shape::tree(tree.tree());
    output.value("file", value, || staged.file.to_string());
    Ok(staged.file)
}

fn get(
    connection: &mut Connection,
    output: &Output,
    address: FileAddress,
    path: Option<PathBuf>,
) -> CommandResult {
    path.iter()
        .try_for_each(|path| refuse_url(path, TO_WRITE))?;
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
        format!(
            "{} ({})",
            printable(path.as_os_str().as_bytes()),
            size_text(length)
        )
    });
    Ok(0)
}

fn get_tree(
    connection: &mut Connection,
    output: &Output,
    record: &FileRecord,
    path: &Path,
) -> CommandResult {
    if path.symlink_metadata().is_ok() {
        let message = format!("{} already exists", path.display());
        return Err(Failure::usage(message).hint("Choose a path that does not exist yet"));
    }
    let tree = connection.tree(record.file, record.length)?;
    let failed = |error: io::Error| Failure::unwritable(path, &error);
    // The directory appears under its name only when it is complete.
    let fresh = partial_path(path, &std::process::id().to_string());
    connection.catch_signals();
    let written = connection.get_tree(&tree, &fresh).map_err(Failure::from);
    let written = written.and_then(|()| std::fs::rename(&fresh, path).map_err(failed));
    if let Err(failure) = written {
        // The first error is the one to report.
        let _ = std::fs::remove_dir_all(&fresh);
        return Err(failure);
    }
    let mut value = json!({ "id": record.file.to_string(), "path": path.to_string_lossy() });
    value["tree"] = shape::tree(&tree);
    output.value("file", value, || {
        format!(
            "{} ({})",
            printable(path.as_os_str().as_bytes()),
            shape::tree_text(&tree)
        )
    });
    Ok(0)
}

/// The temporary name of `path` until it is complete.
fn partial_path(path: &Path, mark: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".zg-{mark}"));
    name.into()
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
        // Write directly to a device or pipe. A rename would replace it, and root could even replace /dev/null.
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
        // The first error is the one to report.
        let _ = std::fs::remove_file(&fresh);
    }
    copied
}

/// Opens the temporary file for `path`. To resume the download of a whole file, the temporary file of an earlier
/// attempt is reused, unless another process is writing to it.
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

fn cat(connection: &mut Connection, address: FileAddress) -> CommandResult {
    // Progress would mix with the file on the terminal.
    connection.on_progress = None;
    let mut stdout = io::stdout().lock();
    connection.read_to(address, &mut stdout)?;
    stdout.flush().map_err(ReadError::Output)?;
    Ok(0)
}

fn stat(connection: &mut Connection, output: &Output, file: FileId) -> CommandResult {
    let record = connection.file(file)?;
    let record = record.ok_or_else(|| unknown(file))?;
    let users = jobs_with(connection, file)?;
    let mut value = serde_json::Value::from(shape::file(&record));
    value["jobs"] = json!(users);
    let mut lines = vec![
        ("file", record.file.to_string()),
        (
            "length",
            format!("{} ({})", record.length, size_text(record.length)),
        ),
        ("blake3", record.hash.to_string()),
        ("class", record.class.word().to_owned()),
        ("copies", record.copies.to_string()),
        ("stored", local_time(record.stored_at)),
        (
            "used by",
            match &users[..] {
                [] if record.needed_by > 0 => "a directory or a task".into(),
                [] => "none".into(),
                jobs => jobs_text(jobs),
            },
        ),
        (
            "pinned",
            match record.pinned_until {
                None => "no".into(),
                Some(until) => format!("until {}", local_time(until)),
            },
        ),
    ];
    if record.class == FileClass::Tree {
        connection.on_progress = None;
        let tree = connection.tree(file, record.length)?;
        value["tree"] = shape::tree(&tree);
        lines.push(("contents", shape::tree_text(&tree)));
    }
    output.value("file", value, || fields(&lines));
    Ok(0)
}

fn list(connection: &mut Connection, output: &Output, all: bool) -> CommandResult {
    let mut files = connection.files()?;
    let total = files.len();
    files.retain(|file| all || !file.name.is_empty());
    output.value("files", files.iter().map(shape::file).collect(), || {
        let row = |file: &FileRecord| {
            vec![
                file.file.to_string(),
                file.length.to_string(),
                file.class.word().to_owned(),
                file.copies.to_string(),
                local_time(file.stored_at),
                printable(&file.name),
            ]
        };
        let rows: Vec<Vec<String>> = files.iter().map(row).collect();
        output.table(
            &["FILE", ">BYTES", "CLASS", ">COPIES", "STORED", "NAME"],
            &rows,
        )
    });
    if files.len() < total {
        output.note(&format!(
            "zg: {} files of jobs and the cluster are not shown; use --all",
            total - files.len()
        ));
    }
    Ok(0)
}

fn pin(connection: &mut Connection, output: &Output, file: FileId, seconds: u64) -> CommandResult {
    match seconds {
        0 => connection.unpin_file(file)?,
        _ => connection.pin_file(file, seconds, None)?,
    }
    let record = connection.file(file)?.ok_or_else(|| unknown(file))?;
    output.value("file", shape::file(&record).into(), || {
        match record.pinned_until {
            Some(until) => format!(
                "{file} is kept until {}, or longer if in use",
                local_time(until)
            ),
            None => format!("{file} is kept until one day after its last use"),
        }
    });
    Ok(0)
}

fn remove(connection: &mut Connection, output: &Output, files: &[FileId]) -> CommandResult {
    let mut removed = Vec::with_capacity(files.len());
    for file in files {
        let is_deleted = connection.delete_file(*file)?;
        let users = if is_deleted {
            Vec::new()
        } else {
            jobs_with(connection, *file)?
        };
        removed.push((*file, is_deleted, users));
    }
    let value = removed
        .iter()
        .map(|(file, is_deleted, jobs)| json!({ "id": file.to_string(), "deleted": is_deleted, "jobs": jobs }))
        .collect();
    output.value("files", value, || {
        let line =
            |(file, is_deleted, jobs): &(FileId, bool, Vec<u64>)| match (is_deleted, &jobs[..]) {
                (true, _) => format!("{file} deleted\n"),
                (false, []) => format!(
                    "{file} not deleted: a directory contains it, or it is the image of a task\n"
                ),
                (false, jobs) => format!("{file} not deleted: used by {}\n", jobs_text(jobs)),
            };
        removed.iter().map(line).collect()
    });
    Ok(u8::from(
        removed.iter().any(|(_, is_deleted, _)| !is_deleted),
    ))
}

fn check(connection: &mut Connection, output: &Output, files: &[FileId]) -> CommandResult {
    let records = if files.is_empty() {
        connection.files()?
    } else {
        let record = |file: &FileId| connection.file(*file)?.ok_or_else(|| unknown(*file));
        files
            .iter()
            .map(record)
            .collect::<Result<Vec<FileRecord>, Failure>>()?
    };
    let check = connection.check_files(records)?;
    // A copy is known to be missing only if every storage node has answered.
    let is_complete = check.silent.is_empty();
    let damaged: Vec<&Checked> =
        // A file that was lost earlier has zero recorded copies, hence `max(1)`.
        check.files.iter().filter(|file| is_complete && file.right < file.record.copies.max(1)).collect();
    let mut users = Vec::new();
    for file in &damaged {
        users.push(if file.right == 0 {
            jobs_with(connection, file.record.file)?
        } else {
            Vec::new()
        });
    }
    let lost = damaged.iter().filter(|file| file.right == 0).count();
    let as_json = |(file, jobs): (&&Checked, &Vec<u64>)| json!({ "id": file.record.file.to_string(), "copies": file.record.copies, "right": file.right, "jobs": jobs });
    let value = json!({
        "checked": check.files.len(),
        "damaged": damaged.iter().zip(&users).map(as_json).collect::<Vec<_>>(),
        "nodes_not_checked": check.silent,
    });
    output.value("check", value, || {
        let count = check.files.len();
        if !is_complete {
            let intact: u32 = check.files.iter().map(|file| file.right).sum();
            return format!(
                "{count} files checked: {intact} copies are intact on the nodes that answered\n"
            );
        }
        if damaged.is_empty() {
            return format!("{count} files checked: all copies are intact\n");
        }
        let mut text = format!(
            "{count} files checked: {} lack a copy, {lost} are lost\n",
            damaged.len() - lost
        );
        for (file, jobs) in damaged.iter().zip(&users) {
            text += &match (file.right, &jobs[..]) {
                (0, []) => format!("{}: lost\n", file.record.file),
                (0, jobs) => {
                    format!(
                        "{}: lost, used by {}. Store it again to repair it\n",
                        file.record.file,
                        jobs_text(jobs)
                    )
                }
                (right, _) => format!(
                    "{}: {right} of {} copies are intact\n",
                    file.record.file, file.record.copies
                ),
            };
        }
        if damaged.len() > lost {
            text += "Damaged copies are being replaced. See: zg status\n";
        }
        text
    });
    if !is_complete {
        output.note(&format!(
            "no answer from {}. See: zg node list",
            check.silent.join(", ")
        ));
    }
    Ok(u8::from(lost > 0 || !is_complete))
}

/// The numbers of the jobs that use a file.
fn jobs_with(connection: &mut Connection, file: FileId) -> Result<Vec<u64>, Failure> {
    Ok(connection
        .jobs_with_file(file)?
        .iter()
        .map(|job| job.number)
        .collect())
}

/// Formats job numbers, e.g. as `jobs 3, 4 and 20 more`.
fn jobs_text(jobs: &[u64]) -> String {
    const SHOWN_MAX: usize = 10;
    let shown: Vec<String> = jobs.iter().take(SHOWN_MAX).map(u64::to_string).collect();
    let word = if jobs.len() == 1 { "job" } else { "jobs" };
    let rest = jobs.len().saturating_sub(SHOWN_MAX);
    format!(
        "{word} {}{}",
        shown.join(", "),
        if rest > 0 {
            format!(" and {rest} more")
        } else {
            String::new()
        }
    )
}

fn unknown(file: FileId) -> Failure {
    Failure::new(ErrorCode::FileUnknown, format!("no file {file}")).hint("See: zg file ls")
}
