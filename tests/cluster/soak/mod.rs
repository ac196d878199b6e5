//! Tests that only `cargo xtask soak` runs, as root.

mod docker;
mod probe;
mod servers;
mod slow;
