//! Reports the directories that this computer shares with the workers.

use std::path::PathBuf;

use client::Connection;
use client::escape::quoted;
use client::report::listed;
use submit::workspace::sharing::Sharing;
use terminal::output::Output;

use super::advice;

/// Names the shared directories, unless the user has seen the same list before.
pub fn announce(connection: &mut Connection, output: &Output) {
    // The command has succeeded, whether or not the masters answer this.
    let sharing = Sharing::detect(connection).unwrap_or_default();
    let Some(line) = summary(&sharing) else {
        return;
    };
    if !output.is_json() && advice::is_new(&connection.cluster().dir, &line) {
        output.note(&format!("zg: {line}"));
    }
}

/// Describes the shared directories in one line. `None` if there are none, or if the cluster is
/// only this computer, which shares everything with itself.
pub fn summary(sharing: &Sharing) -> Option<String> {
    (!sharing.shared.is_empty() && !sharing.is_only_this_computer).then(|| {
        let paths = listed(sharing.shared.iter().map(quoted));
        format!("shared with all workers, and used in place: {paths}")
    })
}

/// Formats paths as arguments of a command.
pub fn words(paths: &[PathBuf]) -> String {
    let words: Vec<String> = paths.iter().map(quoted).collect();
    words.join(" ")
}
