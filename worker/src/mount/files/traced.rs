//! Passes the lookups and listings of cached runs through their traces (`crate::mount::trace`).

use content::reads::Access;
use sandbox::MACHINE;

use super::FileServer;
use crate::mount::inodes::{JOBS, Lookup};
use crate::mount::input::Attr;
use crate::mount::kernel::{Kernel, Validity};
use crate::mount::trace::{is_alias, is_listing};

impl<K: Kernel> FileServer<K> {
    /// Translates an inode number from the kernel, which may be an alias, to the real inode.
    pub(in crate::mount) fn inode_of(&self, number: u64) -> u64 {
        if is_alias(number) {
            self.traces.lock().inode_of(number)
        } else {
            number
        }
    }

    /// The attributes that the kernel gets for a name in the directory that it knows as `parent`.
    /// `is_traced` is false for files, and for other inputs, which are in the key as a whole.
    fn with_alias(&self, parent: u64, name: &[u8], attr: Attr, is_traced: bool) -> Attr {
        let inode = match parent {
            JOBS => self.traces.lock().root_alias(attr.inode),
            _ if is_traced => self.traces.lock().child_alias(parent, name, attr.inode),
            _ => attr.inode,
        };
        Attr { inode, ..attr }
    }

    /// Answers a lookup. `None` means that the name does not exist.
    pub(super) fn answer_lookup(
        &self,
        reader: u32,
        parent: u64,
        name: &[u8],
        mut attr: Option<Attr>,
        reply: K::LookupReply,
    ) {
        if is_alias(parent) && name == MACHINE.as_bytes() {
            let run = self.traces.lock().run_of_slot(parent);
            if let Some(root) = run.and_then(|run| self.machine.lock().root(run, parent)) {
                return K::found(reply, Some(&root), Validity::Forever);
            }
        }

        let mut validity = Validity::Forever;
        if is_alias(parent) {
            let directory = self.inode_of(parent);
            let is_hollow = self.inodes().is_hollow(directory);
            let is_listed = self.traces.lock().is_listed(parent);

            if is_hollow {
                attr = self.trace_hollow(parent, name);
            } else if is_listed && is_listing(reader) {
                validity = Validity::Once;
            } else {
                self.traces.lock().note(parent, Some(name), Access::Entry);
            }
        }

        let attr = attr.map(|attr| {
            let is_traced = is_alias(parent) && self.inodes().is_workspace_directory(attr.inode);
            self.with_alias(parent, name, attr, is_traced)
        });
        K::found(reply, attr.as_ref(), validity);
    }

    /// Records a lookup in the alias of a hollow directory. Returns the entry if it is hollow too.
    /// The overlay finds any other entry in the quiet mount, where nothing is traced.
    fn trace_hollow(&self, parent: u64, name: &[u8]) -> Option<Attr> {
        let directory = self.inode_of(parent);
        let behind = self.inodes().lookup_behind_hollow(directory, name);

        let hollow = match behind {
            Lookup::Absent => None,
            Lookup::Found(attr) if self.inodes().is_hollow(attr.inode) => Some(attr),
            Lookup::Found(_)
            | Lookup::Missing
            | Lookup::ById(_)
            | Lookup::Unknown
            | Lookup::Unlisted => {
                self.traces.lock().note(parent, None, Access::Tree);
                return None;
            }
        };
        self.traces.lock().note(parent, Some(name), Access::Entry);
        hollow
    }

    /// Like `InodeTable::entries`, for the directory that the kernel knows as `number`.
    pub(in crate::mount) fn entries(
        &self,
        number: u64,
        from: u64,
        mut add: impl FnMut(u64, &[u8], &Attr, Validity) -> bool,
    ) -> bool {
        let inode = self.inode_of(number);
        let inodes = self.inodes();

        let mut validity = Validity::Forever;
        if is_alias(number) {
            let access = if inodes.is_hollow(inode) {
                Access::Tree
            } else {
                Access::Listing
            };
            self.traces.lock().note(number, None, access);
            validity = Validity::Once;
        }

        inodes.entries(inode, from, &mut |next, name, attr| {
            let is_traced = is_alias(number) && inodes.is_workspace_directory(attr.inode);
            let attr = self.with_alias(number, name, *attr, is_traced);
            add(next, name, &attr, validity)
        })
    }
}
