//! The nodes of a cluster: how they register, what they are called, and what they publish.

pub mod allocator;
pub mod event;
pub mod explanation;
pub mod health;
mod node_name;
mod registration;

pub use node_name::NodeName;
pub use registration::{MasterAddress, NodeNames};
