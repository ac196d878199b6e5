//! Files are replicated on several storage nodes, and one of the nodes may be down. A node deletes
//! a file only when its grace period has ended and the masters agree.

use sim::client::JobPlan;
use sim::process::Behaviour;
use sim::scenario::Scenario;
use sim::schedule::FaultStep;
use sim::shell::GRACE_PERIOD;
use sim::world::{MASTER, STORAGE, Settings};
use wire::{Duration, FileId, Kind, NodeId, PutBegin, ReconcileFiles};

const SECOND: Duration = Duration::from_secs(1);

fn with_two_storages() -> Scenario {
    Scenario::new(Settings {
        storages: 2,
        workers: 1,
        ..Settings::default()
    })
}

/// Returns the storage nodes of each file.
fn replicas(cluster: &Scenario) -> Vec<Vec<NodeId>> {
    let files = &cluster.world.checker.history.state.files;
    files
        .all_after(FileId::NIL)
        .map(|(_, known)| known.replicas.clone())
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
        replicas(&cluster)
            .iter()
            .all(|replicas| replicas.len() == 1 && replicas[0] != down)
    );
    cluster.settle();
    assert!(
        replicas(&cluster)
            .iter()
            .all(|replicas| replicas.len() == 2),
        "the restarted node has no copies"
    );
}

#[test]
fn an_upload_is_confirmed_once_the_file_has_all_replicas() {
    let mut cluster = with_two_storages();
    cluster.run(2 * SECOND);
    let behaviour = Behaviour {
        output_per_mille: 1000,
        ..Behaviour::default()
    };
    let job = cluster.submit(JobPlan::new(24, behaviour));
    cluster.until_ended(job);
    let replicas = replicas(&cluster);
    assert!(!replicas.is_empty() && replicas.iter().all(|replicas| replicas.len() == 2));
    cluster.settle();
}

fn one_chunk_with_output() -> JobPlan {
    let behaviour = Behaviour {
        output_per_mille: 1000,
        ..Behaviour::default()
    };
    JobPlan::new(1, behaviour)
}

#[test]
fn an_unused_file_stays_until_the_masters_agree_to_its_deletion() {
    let mut cluster = Scenario::with_workers(1);
    let requests = cluster.hold(STORAGE, MASTER, Kind::DropFiles);
    let file = FileId::of(content::hash_bytes(b"unused"));
    cluster.client("upload", |client, context| {
        client.upload(b"unused".to_vec(), context.now);
    });

    cluster.run(2 * GRACE_PERIOD);
    cluster.until("the node begins to delete the file", |it| {
        !it.world.held(requests).is_empty() || !it.storage_disk().has(file)
    });
    cluster.run(SECOND);
    assert!(
        cluster.storage_disk().has(file),
        "a file was deleted before the masters agreed"
    );

    cluster.release(requests);
    cluster.settle();
    assert!(!cluster.storage_disk().has(file));
}

#[test]
fn an_output_stays_while_its_result_is_delayed() {
    let mut cluster = Scenario::with_workers(1);
    let results = cluster.hold_results(cluster.world.worker(1));
    cluster.submit(one_chunk_with_output());
    cluster.until("the output is stored", |it| {
        !it.world.held(results).is_empty()
    });

    // The leader sends file lists that do not contain the output.
    let lists = cluster.sent::<ReconcileFiles>(MASTER, STORAGE).len();
    cluster.run(GRACE_PERIOD - SECOND);
    assert!(cluster.sent::<ReconcileFiles>(MASTER, STORAGE).len() > lists);
    assert!(
        cluster.storage_disk().discarded.is_empty(),
        "a file was deleted during its lease"
    );

    cluster.release(results);
    cluster.settle();
}

#[test]
fn a_damaged_replica_is_replaced() {
    let mut cluster = with_two_storages();
    cluster.submit(one_chunk_with_output());
    cluster.settle();
    let intact: Vec<FileId> = cluster.storage_disk().list_intact().collect();

    cluster
        .world
        .change(FaultStep::DamageFile { host: STORAGE });
    assert!(cluster.storage_disk().list_intact().count() < intact.len());

    cluster.until("the damaged copy is replaced", |it| {
        it.storage_disk().list_intact().eq(intact.iter().copied())
    });
    cluster.settle();
}
