//! Answers the kernel's lookups. Lookups of stored files by id, and of results that are not listed
//! yet, wait for storage. Lookups of unknown names in an unlisted workspace directory wait for an
//! upload.

use std::sync::Arc;
use std::thread;

use content::{FetchError, NeededData, Wanted};
use wire::{ChunkRange, FileId};

use super::{FileServer, OPEN_TIMEOUT};
use crate::mount::fetcher::FetchedBytes;
use crate::mount::inodes::Lookup;
use crate::mount::input::{Content, InputTree};
use crate::mount::kernel::{Kernel, Validity};
use crate::mount::listing::PAGE_CHUNKS;
use crate::mount::workspace::Need;
use crate::plan::workspace::TreeBytes;

impl<K: Kernel> FileServer<K> {
    pub(in crate::mount) fn lookup(
        self: &Arc<Self>,
        reader: u32,
        parent: u64,
        name: &[u8],
        reply: K::LookupReply,
    ) {
        let directory = self.inode_of(parent);
        let looked = self.inodes().lookup(directory, name);
        match looked {
            Lookup::Found(attr) => self.answer_lookup(reader, parent, name, Some(attr), reply),
            Lookup::Absent => self.answer_lookup(reader, parent, name, None, reply),
            Lookup::Missing => K::fail_lookup(reply, libc::ENOENT),
            Lookup::ById(file) => self.lookup_by_id(file, reader, reply),
            Lookup::Unlisted | Lookup::Unknown => {
                let server = self.clone();
                let own_name = name.to_vec();
                let retry = move |answered| match answered {
                    Ok(()) => server.lookup(reader, parent, &own_name, reply),
                    Err(error) => K::fail_lookup(reply, error),
                };
                if looked == Lookup::Unlisted {
                    return self.when_listed(directory, reader, retry);
                }

                let missing = self.inodes().missing(directory, Some(name));
                match missing {
                    Some(missing) => {
                        let need = Need::Name(name.to_vec());
                        self.when_answered(directory, need, missing, reader, Box::new(retry));
                    }
                    // An upload has just arrived.
                    None => retry(Ok(())),
                }
            }
        }
    }

    /// Calls `then` once the entries of a directory are known, which is immediately for most
    /// directories. On failure, `then` gets the error number to return to the program.
    pub(in crate::mount) fn when_listed(
        self: &Arc<Self>,
        inode: u64,
        reader: u32,
        then: impl FnOnce(Result<(), i32>) + Send + 'static,
    ) {
        let missing = self.inodes().missing(inode, None);
        if let Some(missing) = missing {
            return self.when_answered(inode, Need::Content, missing, reader, Box::new(then));
        }

        if self.inodes().unlisted(inode).is_none() {
            return then(Ok(()));
        }
        let server = self.clone();
        let then = self.waiting.add(reader, then, |then| then(Err(libc::EIO)));
        // Use a new thread, so that this one can answer other programs meanwhile. If the thread
        // cannot be started, the program gets an error.
        let started = thread::Builder::new()
            .name("listing".into())
            .spawn(move || {
                let listed = server.list(inode, reader);
                if let Some(then) = then.take() {
                    then(listed);
                }
            });
        if let Err(error) = started {
            tracing::error!(%error, "cannot list results");
        }
    }

    /// Lists the page of results that contains the chunk directory `inode`.
    fn list(&self, inode: u64, reader: u32) -> Result<(), i32> {
        // Other programs may be waiting for the same page.
        let _one_at_a_time = self.listing.lock();
        let Some((listing, page)) = self.inodes().unlisted(inode) else {
            return Ok(());
        };
        let from = self.stored_reader();
        let first = page * PAGE_CHUNKS;
        let range = ChunkRange::new(first, PAGE_CHUNKS.min(listing.count() - first));
        let tree = listing.tree(range, &from).and_then(|bytes| {
            let file = FileId::of(content::hash_bytes(&bytes));
            InputTree::decode(file, TreeBytes(Arc::new(bytes)))
                .map_err(|error| error.to_string().into())
        });
        match tree {
            Ok(tree) => {
                self.inodes_mut().add_page(inode, page, Arc::new(tree));
                Ok(())
            }
            Err(why) => {
                self.failed(listing.file, reader, why);
                Err(libc::EIO)
            }
        }
    }

    /// Answers a lookup in `by-id` once the file's length is known.
    fn lookup_by_id(self: &Arc<Self>, file: FileId, reader: u32, reply: K::LookupReply) {
        let server = self.clone();
        let then = move |answer: Result<FetchedBytes<'_>, &FetchError>| match answer {
            Ok(answer) => {
                let attr = server
                    .inodes_mut()
                    .add_by_id(Content::whole(file, None, answer.length));
                K::found(reply, Some(&attr), Validity::Forever);
            }
            Err(FetchError::FileUnknown(_)) => K::fail_lookup(reply, libc::ENOENT),
            Err(why) => {
                server.failed(file, reader, why.into());
                K::fail_lookup(reply, libc::EIO);
            }
        };
        let wanted = Wanted {
            file,
            hash: None,
            length: None,
        };
        self.fetcher
            .request(wanted, NeededData::Length, OPEN_TIMEOUT, then);
    }
}
