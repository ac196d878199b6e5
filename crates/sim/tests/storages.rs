//! Files are on several storage nodes, and one of them may be down.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::world::{STORAGE, Settings};
use wire::{Duration, FileId, NodeId, PutBegin};

const SECOND: Duration = Duration::from_secs(1);

fn with_two_storages() -> Scenario {
    Scenario::new(Settings {
        storages: 2,
        workers: 1,
        ..Settings::default()
    })
}

/// The storage nodes of each file.
fn copies(cluster: &Scenario) -> Vec<Vec<NodeId>> {
    let files = &cluster.world.checker.history.state.files;
    files
        .all_after(FileId::NIL)
        .map(|(_, known)| known.copies.clone())
        .collect()
}

#[test]
fn outputs_are_stored_while_one_storage_node_is_down() {
    let mut cluster = with_two_storages();
    let w1 = cluster.world.worker(1);
    cluster.crash(STORAGE);
    // Enough chunks for several uploads, some of which start at the node that is down.
    let behaviour = Behaviour {
        output_per_mille: 1000,
        ..Behaviour::lasting(SECOND)
    };
    let job = cluster.submit(JobPlan::new(24, behaviour));
    cluster.until_ended(job);
    assert!(!cluster.world.machine(STORAGE).is_up());
    assert!(!cluster.sent::<PutBegin>(w1, STORAGE).is_empty());
    let down = cluster.world.machine(STORAGE).node;
    assert!(
        copies(&cluster)
            .iter()
            .all(|copies| copies.len() == 1 && copies[0] != down)
    );
    cluster.settle();
    assert!(
        copies(&cluster).iter().all(|copies| copies.len() == 2),
        "the restarted node has no copies"
    );
}

#[test]
fn an_upload_is_confirmed_once_the_file_has_all_copies() {
    let mut cluster = with_two_storages();
    cluster.run(2 * SECOND);
    let behaviour = Behaviour {
        output_per_mille: 1000,
        ..Behaviour::default()
    };
    let job = cluster.submit(JobPlan::new(24, behaviour));
    cluster.until_ended(job);
    let copies = copies(&cluster);
    assert!(!copies.is_empty() && copies.iter().all(|copies| copies.len() == 2));
    cluster.settle();
}
