//! `zg file put`.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use clap::Args;
use client::quantity::parse_duration_ms;
use client::report::Failure;
use client::{Connection, Trust, json};
use submit::local::{TO_READ, refuse_url};
use submit::tree::{FileSet, HashIndex, LocalTree, SymlinkRule, WalkRules, put_tree};
use terminal::context::{CommandResult, Context};
use terminal::output::Output;
use wire::FileId;

/// Store a file or directory
#[derive(Args)]
pub struct PutCommand {
    /// File or directory to store; - reads standard input
    path: PathBuf,
    /// Keep the file at least this long, even if unused
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_ms, default_value = "7d")]
    pin: u64,
    /// Name to show in `zg file list` [default: the file's name]
    #[arg(long)]
    name: Option<OsString>,
    /// Exclude files that match a .gitignore-style pattern, e.g. '*.o'; can be repeated
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<String>,
    /// Follow symlinks in a directory and store their targets
    #[arg(long)]
    follow_symlinks: bool,
}

impl PutCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let connection = &mut context.connect()?;
        let output = &context.output;
        connection.on_progress = output.transfer_progress(connection.clock());
        let Self {
            path,
            pin,
            name,
            exclude,
            follow_symlinks,
        } = self;

        refuse_url(&path, TO_READ)?;
        let name = name.unwrap_or_else(|| name_of(&path)).into_vec();
        let symlinks = if follow_symlinks {
            SymlinkRule::Follow
        } else {
            SymlinkRule::Keep
        };
        let rules = WalkRules {
            exclude: &exclude,
            symlinks,
            ..WalkRules::default()
        };
        let file = put(connection, output, &path, &rules)?;
        Ok(connection
            .pin_file(file, pin.div_ceil(1_000).max(1), Some(&name))
            .map(|()| 0)?)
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
            return put_directory(connection, output, path, rules);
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
        json::put_file(staged.file, staged.length, staged.hash).into(),
        || staged.file.to_string(),
    );
    Ok(staged.file)
}

fn put_directory(
    connection: &mut Connection,
    output: &Output,
    path: &Path,
    rules: &WalkRules<'_>,
) -> Result<FileId, Failure> {
    let mut set = FileSet::default();
    set.add(Path::new(""), path, rules)?;
    let mut tree = LocalTree::read(path, set, &mut HashIndex::default())?;
    let staged = tree.staged();
    if put_tree(connection, &mut tree, Trust::Nothing)? {
        output.note(&format!(
            "stored {} ({})",
            path.display(),
            json::tree_text(tree.tree())
        ));
    }
    let mut value =
        serde_json::Value::from(json::put_file(staged.file, staged.length, staged.hash));
    value["tree"] = json::tree(tree.tree());
    output.value("file", value, || staged.file.to_string());
    Ok(staged.file)
}
