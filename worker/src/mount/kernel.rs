//! The interface between the mount and the FUSE library. It allows the library to be replaced.

use std::fs::File;
use std::io;

use super::input::Attr;

/// Replies to kernel requests that may take time. Each request gets exactly one reply, from any
/// thread, and the requesting program waits for it. Errors are system error numbers such as
/// `libc::EIO`.
pub(super) trait Kernel: Sized + 'static {
    /// A cache file that the kernel reads directly until this is dropped.
    type Backing: Send + Sync;
    /// A pending open.
    type OpenReply: Send + 'static;
    /// A pending read.
    type ReadReply: Send + 'static;
    /// A pending lookup.
    type LookupReply: Send + 'static;

    /// Registers a cache file with the kernel for passthrough.
    fn register_backing(reply: &Self::OpenReply, file: &File) -> io::Result<Self::Backing>;
    /// Replies that the file is open and will be read through the worker. With `keeps_pages`, the
    /// kernel keeps the pages of the file that it has cached.
    fn opened(reply: Self::OpenReply, handle: u64, keeps_pages: bool);
    /// Answers that the file is open and that the kernel reads the cache file directly.
    fn opened_passthrough(reply: Self::OpenReply, handle: u64, backing: &Self::Backing);
    fn fail_open(reply: Self::OpenReply, error: i32);
    fn read(reply: Self::ReadReply, bytes: &[u8]);
    fn fail_read(reply: Self::ReadReply, error: i32);
    /// Answers a lookup. `None` means that the name does not exist and never will.
    fn found(reply: Self::LookupReply, attr: Option<&Attr>, validity: Validity);
    fn fail_lookup(reply: Self::LookupReply, error: i32);
}

/// How long the kernel may cache a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Validity {
    Forever,
    /// The kernel must look the name up again at its next use, so that a trace records the access.
    Once,
}
