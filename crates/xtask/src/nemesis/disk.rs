//! A small disk for each process, so that filling it affects no other.

use crate::{Result, shell};
use std::path::Path;

/// Copies a directory into a new ext4 file system in a sparse file, and mounts that over the
/// directory.
pub(super) fn mount(directory: &Path) -> Result {
    // No blocks are reserved for root, because all processes run as root.
    run(
        r#"mkfs.ext4 -q -m 0 -d "$1" "$1.image" 4G; mount -o loop "$1.image" "$1""#,
        directory,
    )
}

/// Fills the disk with files of 2 GiB, 1 GiB, and so on down to 4 KiB, skipping those that do not
/// fit.
pub(super) fn fill(directory: &Path) -> Result {
    let script = r#"mkdir "$1/ballast"
        for power in $(seq 31 -1 12); do
            file="$1/ballast/$power"
            fallocate -l $((1 << power)) "$file" || rm -f "$file"
        done"#;
    run(script, directory)
}

pub(super) fn free(directory: &Path) -> Result {
    run(r#"rm -r "$1/ballast""#, directory)
}

fn run(script: &str, directory: &Path) -> Result {
    shell(script, &[&directory.to_string_lossy()])
}
