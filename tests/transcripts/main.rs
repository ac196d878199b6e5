//! What `zg` prints without a cluster: its help, its errors, and the reference pages.
//!
//! The transcripts are in `snapshots/`. After an intended change, write them again and read the
//! diff: `INSTA_UPDATE=always cargo test -p zg --test transcripts`.

mod errors;
mod help;
mod page;
mod reference;
mod rules;
mod zg;
