//! Deletes agreements and reservations that ended long ago, together with their rentals. The
//! journal keeps their history.
//!
//! Age is a counter that is incremented once a day, so a clock jump counts as only one day.

use crate::ledger::Ledger;
use crate::table::reservations::digest_of;

const DAYS_KEPT: u32 = 90;
const DAY_US: u64 = 86_400_000_000;

impl Ledger {
    /// Deletes old rows in the first block of each day. `before_us` is the time of the previous
    /// block.
    pub(crate) fn tick_retention(&mut self, before_us: u64) {
        if self.epoch_us / DAY_US == before_us / DAY_US {
            return;
        }

        let epoch = self.epoch();
        let rentals = &mut self.rentals;
        self.market.agreements.retain(|_, agreement| {
            agreement.days_over += u32::from(!agreement.is_open());
            let is_kept = agreement.days_over <= DAYS_KEPT
                || agreement.rentals().any(|id| rentals.open.contains(&id));
            if !is_kept {
                for id in agreement.rentals() {
                    rentals.all.remove(&id);
                }
            }
            is_kept
        });

        // The newest reservation is kept, because the next id is derived from its id.
        let newest = self.reservations.by_id.keys().next_back().copied();
        self.reservations.by_id.retain(|id, reservation| {
            // Once a reservation has ended, the same order cannot be registered again, so its
            // digest is no longer needed.
            reservation.days_over += u32::from(reservation.end < epoch);
            let own = || reservation.nodes.values().filter_map(|node| node.rental);
            let is_kept = reservation.days_over <= DAYS_KEPT
                || Some(*id) == newest
                || own().any(|id| rentals.open.contains(&id));
            if !is_kept {
                for id in own() {
                    rentals.all.remove(&id);
                }
                self.reservations
                    .digests
                    .remove(&digest_of(reservation.customer_tid, &reservation.json));
            }
            is_kept
        });
    }
}
