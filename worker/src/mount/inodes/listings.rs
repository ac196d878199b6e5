//! The inodes of the results of large arrays, which are added page by page.

use std::sync::Arc;

use wire::FileId;

use super::{Inode, InodeTable, OWNER_SHIFT, split};
use crate::mount::input::InputTree;
use crate::mount::listing::{Listing, PAGE_CHUNKS};

impl InodeTable {
    /// Returns the listing and the page that contain this chunk directory, or `None` if there is
    /// nothing left to list.
    pub fn unlisted(&self, inode: u64) -> Option<(Arc<Listing>, u32)> {
        let (_, inode) = split(inode);
        let (base, Inode::Listing { listing, pages }) = self.inodes.range(..=inode).next_back()?
        else {
            return None;
        };
        let page = listing.chunk_of(inode - base)? / PAGE_CHUNKS;
        (!pages.contains_key(&page)).then(|| (listing.clone(), page))
    }

    /// Returns the listing that contains this sparse result, among the listings of the user who
    /// owns `inode`.
    pub fn listing_with(&self, inode: u64, file: FileId) -> Option<Arc<Listing>> {
        let jobs = self
            .jobs
            .values()
            .filter(|job| job.inode >> OWNER_SHIFT == inode >> OWNER_SHIFT);
        let directories = jobs.flat_map(|job| &job.directories);
        let listings = directories.filter_map(|directory| match self.inodes.get(directory) {
            Some(Inode::Listing { listing, .. }) => Some(listing),
            _ => None,
        });
        listings
            .into_iter()
            .find(|listing| listing.is_sparse(file))
            .cloned()
    }

    /// Adds the page that contains the chunk directory `inode`. Does nothing if the job was removed
    /// meanwhile.
    pub fn add_page(&mut self, inode: u64, page: u32, tree: Arc<InputTree>) {
        let (_, inode) = split(inode);
        let Some((base, Inode::Listing { .. })) = self.inodes.range(..=inode).next_back() else {
            return;
        };
        let base = *base;
        let files = tree.files().map(|(file, ..)| file).collect::<Vec<_>>();
        let tree = self.add_tree(tree);
        if let Some(Inode::Listing { pages, .. }) = self.inodes.get_mut(&base) {
            pages.insert(page, tree);
        }
        for job in self
            .jobs
            .values_mut()
            .filter(|job| job.directories.contains(&base))
        {
            job.trees.insert(tree);
            job.files.extend(&files);
        }
    }
}
