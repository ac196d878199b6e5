//! Tests that only `cargo xtask soak` runs, as root.

mod docker;
mod servers;
mod slow;
