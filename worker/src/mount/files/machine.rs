//! Answers the kernel's requests for the worker's own directories (`crate::mount::machine`).
//!
//! These directories may be on a file server that does not respond. So no request waits for
//! another, and each fails early if its program is being stopped.

use std::os::unix::fs::FileExt;
use std::sync::Arc;

use rustix::io::Errno;
use wire::path::as_path;

use super::{FileServer, ReadRequest};
use crate::mount::kernel::{Kernel, Validity};
use crate::mount::machine::{MachineListing, MachineNode};
use crate::mount::trace::is_listing;

impl<K: Kernel> FileServer<K> {
    /// Calls `work` with an inode's node in another thread, and then `answer` with its result. `fail`
    /// answers instead if there is an error.
    fn on_machine<R: Send + 'static, T: 'static>(
        self: &Arc<Self>,
        inode: u64,
        reader: u32,
        reply: R,
        fail: fn(R, i32),
        work: impl FnOnce(&Self, &MachineNode) -> Result<T, Errno> + Send + 'static,
        answer: fn(&Self, R, T),
    ) {
        let Some(node) = self.machine.lock().node(inode) else {
            return fail(reply, libc::ENOENT);
        };

        let server = self.clone();
        let own = node.clone();
        let interrupt = |(reply, fail): (R, fn(R, i32))| fail(reply, libc::EIO);
        let reply = self.waiting.add(reader, (reply, fail), interrupt);
        let kept = reply.clone();
        let started = self
            .machine_readers
            .run(move || match (work(&server, &own), reply.take()) {
                (Ok(done), Some((reply, _))) => answer(&server, reply, done),
                (Err(error), Some((reply, _))) => fail(reply, error.raw_os_error()),
                (_, None) => {}
            });

        if let Err(error) = started {
            tracing::error!(%error, "cannot read a directory of the worker");
            self.machine.lock().failed(inode, &node.path);
            if let Some(reply) = kept.take() {
                interrupt(reply);
            }
        }
    }

    pub(in crate::mount) fn lookup_on_machine(
        self: &Arc<Self>,
        reader: u32,
        parent: u64,
        name: &[u8],
        reply: K::LookupReply,
    ) {
        let name = as_path(name).to_owned();
        let look = move |server: &Self, directory: &MachineNode| {
            let is_listed = server.machine.lock().listing(parent).is_some();
            let is_used = !(is_listed && is_listing(reader));

            let path = directory.path.join(name);
            let found = directory.view.entry(&path);
            let attr = server
                .machine
                .lock()
                .looked_up(parent, path, found, is_used)?;
            Ok((
                attr,
                if is_used {
                    Validity::Forever
                } else {
                    Validity::Once
                },
            ))
        };

        let answer = |_: &Self, reply, (attr, validity): (Option<_>, _)| {
            K::found(reply, attr.as_ref(), validity);
        };
        self.on_machine(parent, reader, reply, K::fail_lookup, look, answer);
    }

    /// Calls `then` with the names in a directory, or with the error number for the program.
    pub(in crate::mount) fn list_on_machine<F>(self: &Arc<Self>, inode: u64, reader: u32, then: F)
    where
        F: FnOnce(Result<&MachineListing, i32>) + Send + 'static,
    {
        let known = self.machine.lock().listing(inode);
        if let Some(listing) = known {
            return then(Ok(&listing));
        }

        let list = move |server: &Self, directory: &MachineNode| {
            let found = directory.view.listing(&directory.path);
            server.machine.lock().listed(inode, &directory.path, found)
        };
        let fail = |then: F, error| then(Err(error));
        let answer = |_: &Self, then: F, listing: Arc<MachineListing>| then(Ok(&listing));
        self.on_machine(inode, reader, then, fail, list, answer);
    }

    pub(in crate::mount) fn read_on_machine(
        self: &Arc<Self>,
        request: ReadRequest,
        reply: K::ReadReply,
    ) {
        let ReadRequest { inode, reader, .. } = request;
        let read = move |server: &Self, node: &MachineNode| {
            let bytes = server.read_machine_file(node, request);
            bytes.inspect_err(|_| server.machine.lock().failed(inode, &node.path))
        };

        let answer = |_: &Self, reply, bytes: Vec<u8>| K::read(reply, &bytes);
        self.on_machine(inode, reader, reply, K::fail_read, read, answer);
    }

    /// Opens the file if necessary, because the kernel may send no opens.
    fn read_machine_file(
        &self,
        node: &MachineNode,
        request: ReadRequest,
    ) -> Result<Vec<u8>, Errno> {
        let rest = node.entry.length.saturating_sub(request.offset);
        let mut bytes = vec![0; rest.min(request.size.into()) as usize];

        let known = self.machine.lock().open_file(request.inode);
        let file = match known {
            Some(file) => file,
            None => Arc::new(node.view.open_file(&node.path, &node.entry)?),
        };
        if (bytes.len() as u64) < node.entry.length {
            self.machine.lock().keep_open(request.inode, &file);
        }

        let read = file.read_exact_at(&mut bytes, request.offset);
        read.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::STALE))?;
        Ok(bytes)
    }
}
