//! Simulated members. Member 0 waits for all others, and fails if one has ended before it. The
//! others run until they are stopped.

use wire::gang::MemberAddress;
use wire::{Hash, JobId};
use worker::core::{Event, RunEnd};

use super::{Delayed, WorkerShell};
use crate::context::TurnContext;
use crate::process::EXIT_CODE_PEER_GONE;

impl WorkerShell {
    pub(super) fn bind_ports(&mut self, job: JobId, chunk: u32, context: &mut TurnContext<'_>) {
        let address = Some(MemberAddress {
            name: self.identity.name.clone(),
            ip: "10.0.0.1".into(),
            nonce: Hash(std::array::from_fn(|_| context.random.draw() as u8)),
            ..MemberAddress::default()
        });
        self.step(
            Event::PortsBound {
                job,
                chunk,
                address,
            },
            context,
        );
    }

    /// Returns how a member's program ends, given that it would end with `end` if it ran alone.
    /// Returns `None` if it keeps running.
    pub(super) fn end_in_gang(
        &mut self,
        run: u64,
        end: RunEnd,
        context: &mut TurnContext<'_>,
    ) -> Option<RunEnd> {
        let entry = &context.journal.runs[self.programs.get(&run)?.number.0];
        let ends_by_itself = matches!(end, RunEnd::Code(_));
        let Some(member) = entry.member.filter(|_| ends_by_itself) else {
            return Some(end);
        };
        if 0 < member.rank {
            return None;
        }

        let gang = context.journal.gang_of(entry);
        if gang.iter().any(|other| other.ended.is_some()) {
            return Some(RunEnd::Code(EXIT_CODE_PEER_GONE));
        }
        if gang.len() < member.width {
            self.delay(1_000, 100_000, Delayed::Exited { run, end }, context);
            return None;
        }
        Some(end)
    }
}
