//! Errors that mean that file descriptors or memory have run out.
//!
//! Such an error implies nothing about the file that was to be opened or read, so it must never
//! count as damage. The shortage is temporary: it ends, for example, when surplus connections are
//! closed.

use std::io;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Returns true if the process or the machine has no descriptors or no memory left.
pub fn is_exhausted(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::OutOfMemory
        || matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Retries `operation` while it fails for lack of file descriptors or memory. This may block for a
/// long time, so use it only on disk threads.
pub fn retry<T>(mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut is_logged = false;
    loop {
        match operation() {
            Err(error) if is_exhausted(&error) => {
                if !is_logged {
                    tracing::warn!(%error, "out of file descriptors or memory: waiting for some to be released");
                    is_logged = true;
                }
                std::thread::sleep(RETRY_PAUSE);
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lack_of_descriptors_or_memory_is_retried() {
        let mut errors = [libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::EIO].into_iter();
        let result: io::Result<()> =
            retry(|| Err(io::Error::from_raw_os_error(errors.next().unwrap())));
        assert_eq!(result.unwrap_err().raw_os_error(), Some(libc::EIO));
    }
}
