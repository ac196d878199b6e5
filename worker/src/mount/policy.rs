//! Decides how a file is opened: with kernel passthrough, where the kernel reads the cache file
//! directly, or cached, where it is read through the worker and the kernel's page cache.
//!
//! While a file is open in one mode, the kernel rejects opens in the other mode with an error.
//! Therefore open files are counted, and a file whose last blocks arrive while it is being read
//! stays in cached mode until its last reader has closed it.

use std::collections::BTreeMap;

use wire::limit::MIB;

/// Files up to this size are opened in cached mode: opening them for passthrough takes longer than
/// reading them.
pub const SMALL_SIZE_MAX: u64 = 64 * 1024;
/// Opening a file up to this size waits until the whole file is fetched, so that passthrough can be
/// used.
pub const AWAITED_SIZE_MAX: u64 = 8 * MIB as u64;

/// The properties of a file that determine its open mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileFacts {
    /// Visible length in bytes.
    pub length: u64,
    /// True if only a piece of the cache file is visible.
    pub is_piece: bool,
    /// True if the cache file is complete and verified.
    pub is_sealed: bool,
    /// True if the kernel and the worker's privileges allow passthrough.
    pub allows_passthrough: bool,
    /// True if this open has already waited for the file.
    pub has_waited: bool,
}

impl FileFacts {
    /// Returns true if the file may use passthrough once it is complete and not open in cached
    /// mode.
    pub fn can_pass_through(&self) -> bool {
        self.allows_passthrough && !self.is_piece && self.length > SMALL_SIZE_MAX
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    Passthrough,
    Cached,
    /// Decide again once the file is complete, or after a timeout.
    Wait,
}

/// Number of open handles of a file in each mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OpenCounts {
    pub passthrough: u32,
    pub cached: u32,
}

impl OpenCounts {
    pub fn decide(&self, facts: FileFacts) -> OpenMode {
        if self.passthrough > 0 {
            return OpenMode::Passthrough;
        }
        let passes = facts.can_pass_through() && self.cached == 0;
        match facts.is_sealed {
            true if passes => OpenMode::Passthrough,
            false if passes && facts.length <= AWAITED_SIZE_MAX && !facts.has_waited => {
                OpenMode::Wait
            }
            true | false => OpenMode::Cached,
        }
    }

    pub fn is_idle(&self) -> bool {
        *self == Self::default()
    }
}

/// Files that are not open, ordered by their last use.
#[derive(Debug, Default)]
pub struct IdleFiles {
    clock: u64,
    by_time: BTreeMap<u64, u64>,
    times: BTreeMap<u64, u64>,
}

impl IdleFiles {
    pub fn touch(&mut self, inode: u64) {
        self.remove(inode);
        self.clock += 1;
        self.by_time.insert(self.clock, inode);
        self.times.insert(inode, self.clock);
    }

    pub fn remove(&mut self, inode: u64) {
        if let Some(time) = self.times.remove(&inode) {
            self.by_time.remove(&time);
        }
    }

    /// Removes and returns the least recently used file if there are more than `kept_max`.
    pub fn pop_over(&mut self, kept_max: usize) -> Option<u64> {
        if self.times.len() <= kept_max {
            return None;
        }
        let (_, inode) = self.by_time.pop_first()?;
        self.times.remove(&inode);
        Some(inode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SEALED: FileFacts = FileFacts {
        length: 10 * AWAITED_SIZE_MAX,
        is_piece: false,
        is_sealed: true,
        allows_passthrough: true,
        has_waited: false,
    };

    #[test]
    fn a_complete_verified_file_uses_passthrough() {
        let not_open = OpenCounts::default();
        assert_eq!(not_open.decide(SEALED), OpenMode::Passthrough);
        assert_eq!(
            not_open.decide(FileFacts {
                length: SMALL_SIZE_MAX + 1,
                ..SEALED
            }),
            OpenMode::Passthrough
        );
        assert_eq!(
            not_open.decide(FileFacts {
                length: SMALL_SIZE_MAX,
                ..SEALED
            }),
            OpenMode::Cached
        );
        assert_eq!(
            not_open.decide(FileFacts {
                is_piece: true,
                ..SEALED
            }),
            OpenMode::Cached
        );
        assert_eq!(
            not_open.decide(FileFacts {
                allows_passthrough: false,
                ..SEALED
            }),
            OpenMode::Cached
        );
        assert_eq!(
            OpenCounts {
                cached: 1,
                passthrough: 0
            }
            .decide(SEALED),
            OpenMode::Cached
        );
    }

    #[test]
    fn an_open_waits_once_and_only_for_small_files_that_can_use_passthrough() {
        let absent = FileFacts {
            is_sealed: false,
            ..SEALED
        };
        let soon = FileFacts {
            length: AWAITED_SIZE_MAX,
            ..absent
        };
        let not_open = OpenCounts::default();
        assert_eq!(not_open.decide(absent), OpenMode::Cached);
        assert_eq!(not_open.decide(soon), OpenMode::Wait);
        assert_eq!(
            not_open.decide(FileFacts {
                has_waited: true,
                ..soon
            }),
            OpenMode::Cached
        );
        assert_eq!(
            not_open.decide(FileFacts {
                length: SMALL_SIZE_MAX,
                ..soon
            }),
            OpenMode::Cached
        );
        assert_eq!(
            not_open.decide(FileFacts {
                allows_passthrough: false,
                ..soon
            }),
            OpenMode::Cached
        );
        assert_eq!(
            not_open.decide(FileFacts {
                is_piece: true,
                ..soon
            }),
            OpenMode::Cached
        );
        assert_eq!(
            OpenCounts {
                cached: 1,
                passthrough: 0
            }
            .decide(soon),
            OpenMode::Cached
        );
    }

    proptest! {
        /// Checks the rule that the kernel was observed to enforce.
        #[test]
        fn a_file_is_never_open_in_both_modes(
            steps in prop::collection::vec((0..4u8, any::<bool>(), 0..2 * AWAITED_SIZE_MAX), 0..200)
        ) {
            let mut counts = OpenCounts::default();
            let mut open: Vec<OpenMode> = Vec::new();
            let mut is_sealed = false;
            for (step, has_waited, length) in steps {
                match step {
                    0 => is_sealed = !is_sealed,
                    1 if !open.is_empty() => match open.swap_remove(length as usize % open.len()) {
                        OpenMode::Passthrough => counts.passthrough -= 1,
                        OpenMode::Cached => counts.cached -= 1,
                        OpenMode::Wait => unreachable!("a waiting open is not counted"),
                    },
                    _ => {
                        let mode = counts.decide(FileFacts { length, is_sealed, has_waited, ..SEALED });
                        match mode {
                            OpenMode::Passthrough => counts.passthrough += 1,
                            OpenMode::Cached => counts.cached += 1,
                            OpenMode::Wait => continue,
                        }
                        prop_assert!(open.iter().all(|other| *other == mode), "it fails with EIO");
                        open.push(mode);
                    }
                }
                prop_assert_eq!(counts.is_idle(), open.is_empty());
            }
        }
    }

    #[test]
    fn the_least_recently_used_file_is_removed_first() {
        let mut idle = IdleFiles::default();
        [1, 2, 3, 1].into_iter().for_each(|inode| idle.touch(inode));
        idle.remove(3);
        assert_eq!(idle.pop_over(2), None);
        assert_eq!(idle.pop_over(1), Some(2));
        assert_eq!((idle.pop_over(0), idle.pop_over(0)), (Some(1), None));
    }
}
