//! The dashboard sessions that their users have ended.
//!
//! Gateways keep no data, so the masters record with each token which of its cookies are no longer
//! valid. The number of a session is the time at which it began. That keeps the record small: when
//! it is full, all sessions older than the listed ones count as ended too.

/// Maximum number of sessions that are listed for one token.
const LISTED_MAX: usize = 32;

/// The ended sessions of one token, in ascending order.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct EndedSessions(#[bilrost(tag(1), encoding(packed))] Vec<u64>);

impl EndedSessions {
    pub fn contains(&self, session: u64) -> bool {
        self.0.contains(&session) || self.0.len() >= LISTED_MAX && session < self.0[0]
    }

    /// Returns false if the session had ended already.
    pub fn insert(&mut self, session: u64) -> bool {
        if self.contains(session) {
            return false;
        }

        self.0.push(session);
        self.0.sort_unstable();
        if self.0.len() > LISTED_MAX {
            self.0.remove(0);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ended_session_stays_ended_however_many_follow() {
        let mut ended = EndedSessions::default();
        assert!(ended.insert(10) && !ended.insert(10));
        assert!(!ended.contains(9) && !ended.contains(11));

        for session in (12..1_000).step_by(2) {
            ended.insert(session);
            assert!(ended.contains(10) && ended.contains(session));
            assert!(!ended.contains(session - 1));
        }
        assert_eq!(ended.0.len(), LISTED_MAX);
    }
}
