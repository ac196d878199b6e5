//! What workers report to load balancers and masters, and what they get in return.

pub mod credit;
pub mod gang;
pub mod run;
pub mod running;
pub mod suspicion;
