//! What a worker knows about its machine before its loop starts.

use std::io;
use std::sync::Arc;

use content::LocalIdentity;
use parking_lot::Mutex;
use wire::capabilities::MissingCapability;

use super::directory::Directory;
use super::scratch::Scratch;
use super::storage::StorageList;
use crate::{Config, ShellError};

/// The state that the parts of a worker share while they are opened.
pub(crate) struct Startup<'a> {
    pub(crate) config: &'a Config,
    pub(crate) ourselves: LocalIdentity,
    /// The first of the Unix ids that accounts get.
    pub(crate) user_id_first: u32,
    pub(crate) scratch: &'a Scratch,
    pub(crate) directory: Directory,
    /// The capabilities found to be missing so far.
    pub(crate) missing_capabilities: Vec<MissingCapability>,
    pub(crate) storage: StorageList,
    /// Locked while a program file is written and while a process is started.
    pub(crate) gate: Arc<Mutex<()>>,
    pub(crate) bell: node::Bell,
}

pub(crate) fn cannot_start_threads(error: io::Error) -> ShellError {
    format!("cannot start the threads: {error}").into()
}
