//! An upload begins only if it fits into its account's storage quota.

use content::hash_bytes;
use storage::{DiskOutput, Event, Sealed, StorageLimits};
use wire::query::{KeyRights, StorageQuota};
use wire::record::AdmittedKey;
use wire::{
    Answer, ClientKey, Duration, FileId, FixedPart, Hash, LeaderHeartbeat, PutBegin, PutCommit,
    Record, Role,
};

use crate::scenario::*;

const MAL: ClientKey = ClientKey([1; 32]);
const LIMIT: u64 = 100;

/// A storage node, and the masters' state for the account `mal`.
struct Cluster {
    node: Scenario,
    quota: StorageQuota,
}

fn hash(content: u64) -> Hash {
    hash_bytes(&content.to_le_bytes())
}

fn a_cluster() -> Cluster {
    let limits = StorageLimits {
        uploads_max: 80,
        ..limits()
    };
    let mut node = a_storage_node(limits, &[M1]);
    node.wait(Duration::from_millis(1));
    node.learns(&[AdmittedKey {
        key: MAL,
        role: Role::Client as u8,
        account: 1.into(),
        ..AdmittedKey::default()
    }]);

    let quota = StorageQuota {
        account: "mal".parse().unwrap(),
        limit: LIMIT,
        used: 0,
        recorded: [].into(),
    };
    Cluster { node, quota }
}

impl Cluster {
    /// Answers the open query as the masters would.
    fn answer(&mut self) -> Vec<String> {
        let request = self.node.last_query.take().expect("it has asked");
        let asked = &self.node.asked_for;
        let mut quota = self.quota.clone();
        quota.recorded.retain(|file, _| asked.contains(file));
        let are_allowed = asked
            .iter()
            .map(|file| file.is_nil() || quota.recorded.contains_key(file));

        let rights = KeyRights {
            are_allowed: are_allowed.collect(),
            quota: Some(quota),
        };
        let answer = Answer {
            request,
            ..Answer::DEFAULT
        };
        self.node
            .receives(M1, &answer.frame(MASTER, &rights.to_record()))
    }

    /// Tries to begin an upload, and returns true if it has begun.
    fn begins(&mut self, upload: u64, content: u64, file_length: u64) -> bool {
        let begin = PutBegin {
            upload,
            file_length,
            hash: hash(content),
            ..PutBegin::DEFAULT
        };
        self.node.receives_from(MAL, &begin.frame(CLIENT, &[]));

        let actions = self.answer();
        assert_eq!(actions.len(), 1, "{actions:?}");
        if actions[0].contains("not_allowed") {
            return false;
        }
        self.node.performed(ticket(&actions[0]), DiskOutput::Begun);
        true
    }

    fn commits(&mut self, upload: u64, content: u64, length: u64) {
        let hash = hash(content);
        let commit = PutCommit {
            upload,
            file_length: length,
            hash,
            ..PutCommit::DEFAULT
        };
        self.node.receives_from(MAL, &commit.frame(CLIENT, &[]));

        let order = self.answer();
        let file = FileId::of(hash);
        let sealed = Sealed { file, hash, length };
        self.node
            .performed(ticket(&order[0]), DiskOutput::Committed(sealed));
    }

    fn records(&mut self, content: u64, length: u64) {
        self.quota.used += length;
        self.quota
            .recorded
            .insert(FileId::of(hash(content)), length);
    }

    /// Lets a second pass, with a leader.
    fn tick(&mut self) {
        let heartbeat = LeaderHeartbeat {
            is_leader: true,
            ..LeaderHeartbeat::DEFAULT
        };
        self.node.receives(M1, &heartbeat.frame(MASTER, b""));
        self.node.wait(Duration::from_secs(1));
    }
}

#[test]
fn a_file_that_does_not_fit_is_refused_before_the_disk_gets_an_order() {
    let mut cluster = a_cluster();
    cluster.records(9, 30);
    assert!(!cluster.begins(1, 1, 71));
    assert!(!cluster.begins(1, 1, u64::MAX), "its length is unknown");
    assert!(cluster.begins(1, 1, 70));
}

#[test]
fn open_and_unrecorded_uploads_count_and_recorded_ones_count_once() {
    let mut cluster = a_cluster();
    assert!(cluster.begins(1, 1, 60));
    assert!(!cluster.begins(2, 2, 41));

    cluster.commits(1, 1, 60);
    assert!(!cluster.begins(2, 2, 41));

    cluster.records(1, 60);
    assert!(!cluster.begins(2, 2, 41));
    assert!(cluster.begins(2, 2, 40));
}

#[test]
fn a_file_that_counts_already_can_be_sent_again_but_admits_no_other_bytes() {
    let mut cluster = a_cluster();
    assert!(cluster.begins(1, 1, 80));
    cluster.commits(1, 1, 80);

    assert!(!cluster.begins(2, 1, 81), "that is not its length");
    assert!(cluster.begins(2, 1, 80));
    assert!(!cluster.begins(3, 1, 80), "it is being sent");

    cluster.commits(2, 2, 80);
    assert!(!cluster.begins(3, 1, 80), "other bytes were sent");
}

#[test]
fn an_account_above_its_quota_can_restore_a_file_that_it_has_recorded() {
    let mut cluster = a_cluster();
    cluster.records(1, 2 * LIMIT);
    assert!(cluster.begins(1, 1, 2 * LIMIT));
    assert!(!cluster.begins(2, 2, 1));
}

#[test]
fn a_file_that_was_recorded_and_is_gone_counts_no_longer() {
    let mut cluster = a_cluster();
    assert!(cluster.begins(1, 1, LIMIT));
    cluster.commits(1, 1, LIMIT);
    cluster.records(1, LIMIT);
    cluster.tick();
    cluster.answer();

    cluster.quota.used = 0;
    cluster.quota.recorded.clear();
    assert!(cluster.begins(2, 2, LIMIT));
}

#[test]
fn attached_content_waits_for_the_quota_with_its_message() {
    let mut cluster = a_cluster();
    let begin = PutBegin {
        upload: 1,
        file_length: 2,
        hash: hash(1),
        ..PutBegin::DEFAULT
    };
    cluster.node.step(Event::Received {
        from: C,
        key: MAL,
        frame: &begin.frame(CLIENT, &[]),
        payload: &[7, 8],
    });

    let actions = cluster.answer();
    assert_eq!(actions[0], "restore [7, 8]");
    assert!(actions[2].ends_with("write 1 0+2"), "{actions:?}");
}
