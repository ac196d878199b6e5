//! The ledger: signed commands with any arguments, and damaged ledger data.

use fuzz::{Plan, sample};
use ledger::journal::{JournalRecord, Replay};
use ledger::{Genesis, Kind, Ledger, Name, Reply};

use crate::for_each_plan;

/// Returns valid command bodies, and names to build others from.
fn bodies() -> Vec<Vec<u8>> {
    let commands =
        sample::requests()
            .into_iter()
            .filter_map(|frame| match wire::Message::decode(&frame) {
                Ok(wire::Message::LedgerCommand(_, command)) => Some(command.to_vec()),
                Ok(_) | Err(_) => None,
            });
    let mut bodies: Vec<Vec<u8>> = commands
        .map(|command| {
            ledger::SignedCommand::decode(&command)
                .expect("samples are valid")
                .body
                .to_vec()
        })
        .collect();
    assert!(!bodies.is_empty());
    for name in ["operator", "clusterjobs", "zgtoken", "x"] {
        bodies.push(
            name.parse::<Name>()
                .expect("it is a valid name")
                .0
                .to_le_bytes()
                .to_vec(),
        );
    }
    bodies
}

#[test]
fn the_ledger_stays_valid_after_any_signed_command() {
    let bodies = bodies();
    let operator = "operator".parse().expect("it is a valid name");
    let genesis = sample::genesis();
    for_each_plan!(400, |plan: &mut Plan<'_>| {
        let (mut ledger, first) = Ledger::new(&genesis, sample::WALL);
        let mut replay = Replay::default();
        replay
            .take(JournalRecord::decode(&mut &first[..]).expect("records are valid"))
            .expect("it is the first");
        let mut nonce = 0;
        while !plan.is_over() {
            let wall = sample::WALL + u64::from(plan.byte()) * 1_000_000;
            let record = if plan.one_in(4) {
                ledger.tick(wall).record
            } else {
                nonce += 1;
                let mut body = plan.pick(&bodies).clone();
                if plan.one_in(2) {
                    plan.damage(&mut body, &bodies);
                }
                let (kind, _) = Kind::ALL[usize::from(plan.byte()) % Kind::ALL.len()];
                let secret = &sample::OPERATOR_SECRET;
                let command =
                    ledger::action::sign(sample::CLUSTER, operator, nonce, kind, &body, secret);
                let applied = ledger.apply(&command, wall);
                assert_eq!(Reply::decode(&applied.reply.encode()), Some(applied.reply));
                applied.record
            };
            ledger.check_invariants();
            replay
                .take(JournalRecord::decode(&mut &record[..]).expect("records are valid"))
                .expect("it follows the last one");
        }
        assert_eq!(Ledger::decode(&ledger.encode()).as_ref(), Some(&ledger));
    });
}

#[test]
fn damaged_ledger_data_is_decoded_or_refused() {
    let (mut ledger, record) = Ledger::new(&sample::genesis(), sample::WALL);
    let reply = ledger.tick(sample::WALL).reply.encode();
    let paths = [
        "accounts/operator",
        "market/workers?idle=true&limit=10",
        "events?after=3",
        "farms/1/nodes",
    ];
    let mut samples = vec![record, reply, sample::genesis().encode(), ledger.encode()];
    samples.extend(paths.map(|path| path.as_bytes().to_vec()));
    for_each_plan!(100_000, |plan: &mut Plan<'_>| {
        let mut bytes = plan.pick(&samples).clone();
        plan.damage(&mut bytes, &samples);
        let _ = (
            Reply::decode(&bytes),
            JournalRecord::decode(&mut &bytes[..]),
            Ledger::decode(&bytes),
        );
        if let Some(genesis) = Genesis::decode(&bytes) {
            Ledger::new(&genesis, 0).0.check_invariants();
        }
        let _ = ledger.view(&String::from_utf8_lossy(&bytes));
    });
}
