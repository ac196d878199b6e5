//! What belongs to an account: its Unix user, quotas, usage, secrets and sessions.

pub mod dashboard_session;
pub mod owner;
pub mod quota;
pub mod recent_use;
pub mod secret;
pub mod usage;
