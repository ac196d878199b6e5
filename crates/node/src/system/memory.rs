//! The memory of this process.

/// Returns the free pages of the heap to the system. By itself, glibc returns only those at its end,
/// so a process that runs for months would stay as large as its most fragmented moment.
pub fn release_unused() {
    // SAFETY: the call has no preconditions, and touches only memory that is not allocated.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}
