//! Administration of a cluster: its accounts, nodes, allocators, backups and budgets.

pub mod account;
mod allocator;
mod backup;
pub mod machine;
mod nodes;
pub mod usage;
