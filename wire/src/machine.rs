//! Descriptions of a worker's machine.

pub mod capabilities;
pub mod capability_report;
pub mod file_systems;
pub mod machine_use;
