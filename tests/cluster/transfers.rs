//! Transfers whose client is killed.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use crate::support::Dev;

const LENGTH: u64 = 300_000_000;
/// Bytes that a transfer has moved when its client is killed.
const CUT_AFTER: u64 = 30_000_000;

/// Starts a command, waits until `has_begun` is true, and kills it at once.
fn cut(dev: &Dev, arguments: &[&str], has_begun: impl Fn(&Child) -> bool) {
    let mut child = dev.command(arguments).spawn().expect("it starts");
    // The pauses of `until` grow so long that the whole transfer could fit into one.
    while !has_begun(&child) && child.try_wait().expect("it is ours").is_none() {
        std::thread::sleep(Duration::from_millis(2));
    }

    child.kill().expect("it runs");
    assert_eq!(
        child.wait().expect("it is ours").code(),
        None,
        "it had ended before it was killed"
    );
}

/// Bytes that a process has read so far. A put reads its file once for the hash, and again to send
/// it.
fn bytes_read(child: &Child) -> u64 {
    let text = fs::read_to_string(format!("/proc/{}/io", child.id())).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("rchar: "));
    line.map_or(0, |count| count.parse().expect("a number"))
}

/// The files below `root` whose names end with `end`.
fn files_named(root: &Path, end: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(root)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let (directories, files): (Vec<PathBuf>, Vec<PathBuf>) =
        entries.partition(|path| path.is_dir());
    let below = directories
        .iter()
        .flat_map(|directory| files_named(directory, end));
    files
        .into_iter()
        .filter(|path| path.to_string_lossy().ends_with(end))
        .chain(below)
        .collect()
}

fn inode(path: &Path) -> u64 {
    path.metadata().expect("it is there").ino()
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn a_killed_put_or_get_resumes_where_it_was() {
        as_root!();
        let dev = Dev::start(1);
        let content: Vec<u8> = (0..LENGTH / 8)
            .flat_map(|word| (word.wrapping_mul(0x9e37_79b9_7f4a_7c15)).to_le_bytes())
            .collect();
        dev.write("huge", &content);

        cut(&dev, &["file", "put", "huge"], |child| {
            bytes_read(child) > LENGTH + CUT_AFTER
        });
        let staging = || files_named(&dev.cluster, ".part");
        let [part] = &staging()[..] else {
            panic!("one upload is open: {:?}", staging())
        };
        let begun = inode(part);

        let file = &dev.put("huge");
        let [stored] = &files_named(&dev.cluster, &format!("{file}.dat"))[..] else {
            panic!("it has one copy")
        };
        assert_eq!(
            inode(stored),
            begun,
            "the upload that was cut off is finished"
        );
        assert_eq!(staging(), [] as [PathBuf; 0]);

        let part = dev.directory().join(format!("huge2.zg-{}", &file[..8]));
        let get = ["file", "get", file, "huge2"];
        cut(&dev, &get, |_| {
            part.metadata()
                .is_ok_and(|metadata| metadata.len() > CUT_AFTER)
        });
        let begun = inode(&part);
        let got = dev.directory().join("huge2");
        assert!(!got.exists(), "the file appears only once it is complete");
        dev.zg(&get).expect_success();
        assert!(fs::read(&got).expect("it is there") == content);
        assert_eq!(
            inode(&got),
            begun,
            "the download that was cut off is finished"
        );

        // A partial download with wrong content is replaced.
        fs::write(&part, &content[1..]).expect("written");
        dev.zg(&get).expect_success();
        assert!(fs::read(&got).expect("it is there") == content && !part.exists());
    }
}
