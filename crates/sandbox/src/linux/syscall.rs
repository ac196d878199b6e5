//! System calls for which no package has a safe function.

use std::io;

use rustix::io::Errno;

pub(crate) fn last_errno() -> Errno {
    Errno::from_io_error(&io::Error::last_os_error()).expect("a failed system call sets errno")
}
