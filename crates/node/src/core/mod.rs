//! The parts that the cores of several roles share. Like the cores, they use no sockets, clocks,
//! threads, files or random numbers.

#![warn(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]

mod master_link;
mod masters;
pub mod range_map;
mod timer;

pub use master_link::MasterLink;
pub use masters::{Contacts, MasterAction, Masters};
pub use timer::TimerTable;
