//! Notices that a member has used files which another member had changed or added to.
//!
//! Members share no files. So `make && mpirun` would run the old program on all but one, and
//! `cat part*` would read the parts of one, and both would succeed. Each agent records what its
//! programs read and write, and compares that with the changes of the others.
//!
//! A file has the same *name* on all members: `work/PATH` in the project's folder, `out/PATH` in
//! `$ZG_OUTPUT_DIR`, and `view/ABSOLUTE_PATH` elsewhere.

mod events;
mod exchange;
mod history;
mod watcher;

pub(crate) use exchange::Exchange;
