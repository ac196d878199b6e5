//! Remembers which advice about machines the user has seen, so that it appears only once.
//!
//! `zg doctor` and `zg explain` always show all advice.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

/// The file in a cluster directory that has one line for each piece of advice.
const SHOWN_FILE: &str = "shown-advice.txt";

/// Returns true the first time that it is called with this advice for this cluster.
pub fn is_new(cluster_dir: &Path, advice: &str) -> bool {
    let path = cluster_dir.join(SHOWN_FILE);
    let line = advice.replace('\n', " ");
    let shown = fs::read_to_string(&path).unwrap_or_default();
    if shown.lines().any(|it| it == line) {
        return false;
    }

    // If the directory is read-only, the advice is merely shown again.
    let file = File::options().create(true).append(true).open(&path);
    let _ = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_piece_of_advice_is_new_once() {
        let cluster = tempfile::tempdir().unwrap();
        let are_new = ["a\nb", "a", "a\nb", "a"].map(|advice| is_new(cluster.path(), advice));
        assert_eq!(are_new, [true, true, false, false]);
    }
}
