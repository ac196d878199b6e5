//! Detects unread data on standard input, which `zg run` passes to the program only with
//! `--stdin -`.

use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileTypeExt;

/// True if standard input is a pipe or file with unread data.
pub fn has_data() -> bool {
    has_data_in(io::stdin().as_fd())
}

/// Checks `input` without blocking: `zg` may have inherited a pipe from a script, and that pipe may
/// stay open and empty.
fn has_data_in(input: BorrowedFd<'_>) -> bool {
    let Ok(mut file) = input.try_clone_to_owned().map(File::from) else {
        return false;
    };
    let Ok(metadata) = file.metadata() else {
        return false;
    };
    if metadata.is_file() {
        return file
            .stream_position()
            .is_ok_and(|position| position < metadata.len());
    }
    metadata.file_type().is_fifo()
        && rustix::io::ioctl_fionread(&file).is_ok_and(|length| length > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    #[test]
    fn only_pipes_and_files_with_unread_data_count() {
        let (reader, mut writer) = io::pipe().unwrap();
        assert!(!has_data_in(reader.as_fd()), "open and empty");
        writer.write_all(b"x").unwrap();
        assert!(has_data_in(reader.as_fd()));
        drop(writer);
        (&reader).read_exact(&mut [0]).unwrap();
        assert!(!has_data_in(reader.as_fd()), "closed");

        let mut file = tempfile::tempfile().unwrap();
        assert!(!has_data_in(file.as_fd()));
        file.write_all(b"x").unwrap();
        assert!(!has_data_in(file.as_fd()), "read to its end");
        file.rewind().unwrap();
        assert!(has_data_in(file.as_fd()));

        assert!(!has_data_in(File::open("/dev/null").unwrap().as_fd()));
        let (socket, mut peer) = UnixStream::pair().unwrap();
        peer.write_all(b"x").unwrap();
        assert!(!has_data_in(socket.as_fd()));
    }
}
