//! Starts the processes of a cluster and keeps them running: the layout of their directories, a
//! supervisor, systemd units, and allocations in other systems.

pub mod allocator;
pub mod background;
pub mod layout;
pub mod ready;
pub mod server;
pub mod server_dir;
pub mod supervisor;
pub mod unit;
pub mod upgrade;
