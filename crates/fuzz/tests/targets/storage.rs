//! A storage node that receives any message, with a disk that may fail.

use content::{AskRange, ServeRefusal, hash_bytes};
use fuzz::plan::set_field;
use fuzz::{Plan, sample};
use storage::{
    Action, CoreConfig, DiskError, DiskOrder, DiskOutput, DiskResult, DiskTicket, Event, Sealed,
    Storage, StorageLimits,
};
use wire::limit::MIB;
use wire::{ClientKey, Duration, ErrorCode, FileId, Instant, MasterAddress, PeerId};

use crate::{assert_valid, for_each_plan};

const PEERS: [PeerId; 4] = [PeerId(1), PeerId(2), PeerId(101), PeerId(102)];

fn master(endpoint: &str) -> MasterAddress {
    MasterAddress {
        endpoint: endpoint.into(),
        key: ClientKey([9; 32]),
    }
}

fn a_storage_node() -> Storage {
    let config = CoreConfig {
        generation: 0,
        node: sample::STORAGE,
        boot: sample::BOOT,
        name: "s1".into(),
        endpoint: "tcp://s1:1".into(),
        bulk_endpoint: "ipc://s1".into(),
        public_key: ClientKey([3; 32]),
        pid: 42,
        cpus_milli: 2_000,
        memory: 1 << 30,
        placement: wire::record::Placement::default(),
        receipt_key: sample::RECEIPT_KEY,
        masters: vec![
            (PEERS[2], master("tcp://m1:1")),
            (PEERS[3], master("tcp://m2:1")),
        ],
        limits: StorageLimits {
            uploads_max: 2,
            blocks_per_upload_max: 4,
            blocks_in_flight_max: 6,
            checks_max: 1,
            read_bytes_max: 3 * MIB as u64,
            reads_per_peer_max: 2,
            upload_idle_timeout: Duration::from_secs(60),
            file_size_max: 100 * MIB as u64,
            grace_period: Duration::from_secs(30),
            trash_time: Duration::from_secs(60),
        },
    };
    Storage::new(config, Instant(0))
}

/// Returns a possible result of a disk order.
fn result(order: &DiskOrder, plan: &mut Plan<'_>) -> DiskResult {
    let may_fail = matches!(
        order,
        DiskOrder::Begin { .. }
            | DiskOrder::Write { .. }
            | DiskOrder::Commit { .. }
            | DiskOrder::Read { .. }
    );
    if may_fail && plan.one_in(6) {
        return Err(refused(ErrorCode::DiskFull));
    }

    Ok(match order {
        DiskOrder::Read { ask } if matches!(ask.range, AskRange::Unknown { .. }) => {
            return Err(refused(ErrorCode::InvalidRequest));
        }
        DiskOrder::Begin { length, .. } if plan.one_in(4) => DiskOutput::Exists {
            length: length.unwrap_or(9),
        },
        DiskOrder::Begin {
            hash,
            is_checked: true,
            ..
        } if plan.one_in(3) => {
            return Err(DiskError::Unchecked(FileId::of(*hash)));
        }
        DiskOrder::Begin { .. } => DiskOutput::Begun,
        DiskOrder::Write { offset, length, .. } => DiskOutput::Written {
            contiguous: offset.saturating_add(*length),
        },
        DiskOrder::Commit { length, .. } => {
            let hash = hash_bytes(b"input");
            DiskOutput::Committed(Sealed {
                file: FileId::of(hash),
                hash,
                length: *length,
            })
        }
        DiskOrder::Abort { .. } => DiskOutput::Aborted,
        DiskOrder::Read { .. } => DiskOutput::Read {
            plain_length: 0,
            file_length: plan.number(),
        },
        DiskOrder::Have { files, is_read } => {
            let damaged = files
                .iter()
                .filter(|_| *is_read && plan.one_in(3))
                .copied()
                .collect();
            DiskOutput::Had {
                bits: vec![plan.byte(); files.len().div_ceil(8)],
                damaged,
            }
        }
        DiskOrder::Check { .. } => DiskOutput::Checked {
            is_right: plan.one_in(2),
        },
        DiskOrder::Compare { files, last, .. } => {
            let missing = files.iter().filter(|_| plan.one_in(3)).copied().collect();
            DiskOutput::Compared {
                missing,
                unlisted: if plan.one_in(3) {
                    vec![*last]
                } else {
                    Vec::new()
                },
            }
        }
        DiskOrder::Discard { .. } => DiskOutput::Discarded,
        DiskOrder::EmptyTrash { .. } => DiskOutput::TrashEmptied { is_full: false },
        DiskOrder::Scrub => DiskOutput::Scrubbed {
            file: FileId::NIL,
            length: plan.number() >> 16,
            is_right: plan.one_in(2),
            damaged_count: 0,
        },
        DiskOrder::Copy { files, .. } => {
            let hash = hash_bytes(b"input");
            let copied = files.iter().filter(|_| !plan.one_in(3)).map(|file| Sealed {
                file: *file,
                hash,
                length: 5,
            });
            DiskOutput::Copied {
                files: copied.collect(),
                is_unavailable: plan.one_in(3),
            }
        }
    })
}

fn refused(code: ErrorCode) -> DiskError {
    DiskError::Refused(ServeRefusal {
        code,
        detail: "refused".into(),
    })
}

#[test]
fn a_storage_node_survives_any_message() {
    let samples = sample::frames();
    let opening = &*sample::storage_opening().leak();

    for_each_plan!(20_000, |plan: &mut Plan<'_>| {
        plan.open_with(opening);
        let mut storage = a_storage_node();
        let mut now = Instant(0);
        let mut actions = Vec::new();
        let mut ordered: Vec<(DiskTicket, DiskOrder)> = Vec::new();

        while !plan.is_over() {
            match plan.byte() % 8 {
                0 => {
                    now.0 += plan.number().min(70_000_000);
                    storage.step(Event::Tick, now, &mut actions);
                }
                1..4 if !ordered.is_empty() => {
                    let (ticket, order) = ordered.remove(plan.below(ordered.len()));
                    let result = result(&order, plan);
                    storage.step(Event::Performed { ticket, result }, now, &mut actions);
                }
                _ => {
                    let mut frame = plan.frame(&samples);
                    if !plan.one_in(4) {
                        set_field(&mut frame, "upload", u64::from(plan.byte() % 3));
                    }
                    let from = *plan.pick(&PEERS);
                    let length = if plan.one_in(2) {
                        5
                    } else {
                        plan.number() % (3 << 20)
                    };
                    let payload = &vec![0; if plan.one_in(3) { 0 } else { length as usize }];
                    storage.step(
                        Event::Received {
                            from,
                            key: if plan.one_in(8) {
                                sample::KEYS[2]
                            } else {
                                ClientKey::default()
                            },
                            frame: &frame,
                            payload,
                        },
                        now,
                        &mut actions,
                    );
                }
            }
            storage.check_invariants();

            let mut connecting = Vec::new();
            for action in actions.drain(..) {
                match action {
                    Action::Send { frame, .. } | Action::SendContent { frame, .. } => {
                        assert_valid(&frame)
                    }
                    Action::Order { ticket, order } => ordered.push((ticket, order)),
                    Action::Connect { address } => connecting.push(address),
                    Action::RestorePayload { .. }
                    | Action::Disconnect { .. }
                    | Action::Remember { .. } => {}
                }
            }
            for address in connecting {
                storage.step(
                    Event::Connecting {
                        peer: PEERS[3],
                        address,
                    },
                    now,
                    &mut actions,
                );
            }
        }
    });
}
