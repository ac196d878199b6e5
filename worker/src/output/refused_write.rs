//! Explains a failure that may come from a write to a read-only directory of the worker.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use job::{can_be_covered, is_in_tmp, shell_word};
use wire::path::UserPath;

/// Number of bytes at the end of each stream that are searched.
const TAIL_SIZE: u64 = 4096;

/// Returns a hint if the output in this slot ends with such an error. Without a sandbox, Landlock
/// reports it as a missing permission. The directories `in_place` cannot become the user's.
pub(crate) fn hint(slot: &Path, has_sandbox: bool, in_place: &[UserPath]) -> Option<String> {
    let tails = ["stderr", "stdout"].map(|name| tail(&slot.join("spool").join(name)));
    tails
        .iter()
        .flatten()
        .find_map(|tail| hint_for(tail, has_sandbox, in_place))
}

fn tail(path: &Path) -> Option<String> {
    // A program without a sandbox may have put a pipe there.
    let length = path
        .symlink_metadata()
        .ok()
        .filter(|found| found.is_file())?
        .len();
    let mut bytes = vec![0; length.min(TAIL_SIZE) as usize];
    let start = length - bytes.len() as u64;
    File::open(path)
        .ok()?
        .read_exact_at(&mut bytes, start)
        .ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn hint_for(output: &str, has_sandbox: bool, in_place: &[UserPath]) -> Option<String> {
    let error = if has_sandbox {
        "read-only file system"
    } else {
        "permission denied"
    };
    let line = output
        .lines()
        .rfind(|line| line.to_lowercase().contains(error))?;

    let words = line.split([' ', '\'', '"', ':', '‘', '’']);
    let directory = match words.rev().map(Path::new).find(|word| word.is_absolute()) {
        Some(path) if !can_be_covered(path) || is_in_tmp(path) => return None,
        Some(path) => path
            .parent()
            .filter(|parent| can_be_covered(parent))
            .unwrap_or(path),
        None if has_sandbox => Path::new("DIR"),
        None => return None,
    };

    let is_in_place = in_place.iter().any(|above| directory.starts_with(above));
    let directory = shell_word(directory.as_os_str().as_encoded_bytes());
    let directory = String::from_utf8_lossy(&directory);
    let to_keep = if has_sandbox && !is_in_place {
        format!("To get its files back: mkdir -p {directory} && zg allow {directory}")
    } else {
        "To get its files back, write them to the working directory".to_owned()
    };
    Some(format!(
        "the directories of a worker are read-only. {to_keep}. To leave them on the workers: zg \
         allow --writable {directory}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_names_the_directory_of_the_refused_file() {
        for (line, directory) in [
            (
                "sh: 1: cannot create /scratch/a/m.bin: Read-only file system",
                "/scratch/a",
            ),
            (
                "OSError: [Errno 30] Read-only file system: '/scratch/m.bin'",
                "/scratch",
            ),
            (
                "mkdir: cannot create directory ‘/out’: Read-only file system",
                "/out",
            ),
            ("open failed: read-only file system", "DIR"),
        ] {
            let hint = hint_for(&format!("a\n{line}\nb\n"), true, &[]).expect("a hint");
            assert!(hint.ends_with(&format!("--writable {directory}")), "{hint}");
        }
    }

    #[test]
    fn other_errors_get_no_hint() {
        assert_eq!(
            hint_for("touch: '/zg/in/a': Read-only file system", true, &[]),
            None
        );
        assert_eq!(hint_for("cat: /data/a: Permission denied", true, &[]), None);
        assert_eq!(hint_for("./run: Permission denied", false, &[]), None);
    }
}
