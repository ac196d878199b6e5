//! Deletes agreements and reservations that have been over for long, with their leases. The journal
//! keeps their history.
//!
//! Days are counted, not computed, so a leap of the clock counts as one.

use crate::ledger::Ledger;
use crate::table::reservations::digest_of;

const DAYS_KEPT: u32 = 90;
const DAY_US: u64 = 86_400_000_000;

impl Ledger {
    /// Acts in the first block of each day. `before_us` is the time of the block before.
    pub(crate) fn tick_retention(&mut self, before_us: u64) {
        if self.epoch_us / DAY_US == before_us / DAY_US {
            return;
        }

        let epoch = self.epoch();
        let leases = &mut self.leases;
        self.market.agreements.retain(|_, agreement| {
            agreement.days_over += u32::from(!agreement.is_open());
            let is_kept = agreement.days_over <= DAYS_KEPT
                || agreement.leases().any(|id| leases.open.contains(&id));
            if !is_kept {
                for id in agreement.leases() {
                    leases.all.remove(&id);
                }
            }
            is_kept
        });

        // The newest one gives the next its id.
        let newest = self.reservations.by_id.keys().next_back().copied();
        self.reservations.by_id.retain(|id, reservation| {
            // From its end on, the same order cannot be registered again, so its digest is not
            // needed.
            reservation.days_over += u32::from(reservation.end < epoch);
            let own = || reservation.nodes.values().filter_map(|node| node.lease);
            let is_kept = reservation.days_over <= DAYS_KEPT
                || Some(*id) == newest
                || own().any(|id| leases.open.contains(&id));
            if !is_kept {
                for id in own() {
                    leases.all.remove(&id);
                }
                self.reservations
                    .digests
                    .remove(&digest_of(reservation.customer_tid, &reservation.json));
            }
            is_kept
        });
    }
}
