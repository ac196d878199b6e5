//! Recovery of a log from disk, and behaviour on a full disk.

use super::*;

#[test]
fn a_snapshot_waits_for_space_without_reporting_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (outbox, done) = to_owner(1, &Bell::new().unwrap());
    let (saves, save_rx) = to_helper(1);
    let command = SnapshotCommand {
        ticket: Ticket(1),
        index: 1,
        bytes: b"state".to_vec(),
    };
    assert!(saves.try_send(command).is_ok());
    drop(saves);
    let dir = dir.path().to_owned();
    SnapshotThread {
        dir,
        free_bytes_min: u64::MAX / 2,
        done: outbox,
    }
    .run(&save_rx);
    assert!(done.try_recv().is_err(), "no event");
}

/// Writes `count` entries in separate writes, and returns the path of the log file.
fn write_entries(dir: &Path, count: u64) -> PathBuf {
    let (mut disk, _) = DiskThreads::open(dir, 0, &Bell::new().unwrap()).unwrap();
    for index in 1..=count {
        let entries = vec![Entry {
            index,
            term: 1,
            data: vec![7; 100].into(),
            ..Entry::default()
        }];
        disk.persist(Persist {
            ticket: Ticket(index),
            entries,
            ..Persist::default()
        });
        disk.forward();
        while disk.next_event() != Some(DiskEvent::Persisted(Ticket(index))) {
            thread::yield_now();
        }
    }
    disk.close();
    dir.join(LOG).join("0000000000000001.raftlog")
}

#[test]
fn a_log_file_with_an_alignment_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = write_entries(dir.path(), 3);
    let mut bytes = std::fs::read(&path).unwrap();
    assert!(bytes.starts_with(FILE_HEAD));
    bytes[FILE_HEAD.len()] = 1;
    // If the first record is unreadable, raft-engine looks for the next one at the alignment.
    bytes[FILE_HEAD.len() + 8..][..16].fill(0);
    std::fs::write(&path, bytes).unwrap();
    let refused = DiskThreads::open(dir.path(), 0, &Bell::new().unwrap())
        .err()
        .expect("an error");
    let damaged = format!(
        "log {} is damaged: the file header is invalid",
        path.display()
    );
    assert!(
        matches!(&refused, LoadError::Damaged(what) if *what == damaged),
        "{refused}"
    );
}

#[test]
fn damage_to_acknowledged_entries_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = write_entries(dir.path(), 3);
    let mut bytes = std::fs::read(&path).unwrap();
    let last = bytes.iter().rposition(|byte| *byte == 7).unwrap();
    bytes[last] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    for _ in 0..2 {
        let refused = DiskThreads::open(dir.path(), 0, &Bell::new().unwrap())
            .err()
            .expect("an error");
        let short = "it ends at write 2, but write 3 was acknowledged";
        assert!(
            matches!(&refused, LoadError::Damaged(what) if what.ends_with(short)),
            "{refused}"
        );
    }
}

#[test]
fn a_snapshot_from_the_leader_replaces_the_log() {
    let dir = tempfile::tempdir().unwrap();
    write_entries(dir.path(), 3);
    let (mut disk, _) = DiskThreads::open(dir.path(), 0, &Bell::new().unwrap()).unwrap();
    let entry = |index| Entry {
        index,
        term: 2,
        data: vec![8; 100].into(),
        ..Entry::default()
    };
    let hard_state = HardState {
        term: 2,
        commit: 100,
        ..HardState::default()
    };

    snapshot::save(dir.path(), 100, b"state".to_vec()).unwrap();
    let restart = Persist {
        ticket: Ticket(4),
        entries: vec![entry(101)],
        hard_state: hard_state.clone(),
        snapshot: Some((100, 2)),
    };
    let next = Persist {
        ticket: Ticket(5),
        entries: vec![entry(102)],
        hard_state: hard_state.clone(),
        snapshot: None,
    };
    for persist in [restart, next] {
        disk.persist(persist);
    }
    disk.forward();
    while disk.next_event() != Some(DiskEvent::Persisted(Ticket(5))) {
        thread::yield_now();
    }
    disk.close();

    let (disk, recovered) = DiskThreads::open(dir.path(), 0, &Bell::new().unwrap()).unwrap();
    assert_eq!(
        recovered
            .entries
            .iter()
            .map(|entry| entry.index)
            .collect::<Vec<_>>(),
        [101, 102]
    );
    assert_eq!(recovered.hard_state, hard_state);
    disk.close();

    std::fs::remove_dir_all(dir.path().join("snapshots")).unwrap();
    let refused = DiskThreads::open(dir.path(), 0, &Bell::new().unwrap())
        .err()
        .expect("an error");
    let missing = "no snapshot at index 100 or later";
    assert!(
        matches!(&refused, LoadError::Damaged(what) if what.contains(missing)),
        "{refused}"
    );
}

#[test]
fn an_interrupted_write_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let path = write_entries(dir.path(), 3);
    let bytes = std::fs::read(&path).unwrap();
    let last = bytes.iter().rposition(|byte| *byte == 7).unwrap();
    std::fs::write(&path, &bytes[..last]).unwrap();
    // The state after a crash during the third write.
    SyncMark::open(dir.path(), true).unwrap().set(2);
    let (disk, recovered) = DiskThreads::open(dir.path(), 0, &Bell::new().unwrap()).unwrap();
    assert_eq!(recovered.entries.len(), 2);
    disk.close();
}

#[test]
fn a_write_without_space_reports_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (mut disk, _) = DiskThreads::open(dir.path(), u64::MAX / 2, &Bell::new().unwrap()).unwrap();
    disk.persist(Persist {
        ticket: Ticket(1),
        ..Persist::default()
    });
    disk.forward();
    assert_eq!(
        [next_event(&disk), next_event(&disk)],
        [DiskEvent::Low(true), DiskEvent::Full]
    );
    disk.close();
}

fn next_event(disk: &DiskThreads) -> DiskEvent {
    loop {
        match disk.next_event() {
            Some(done) => return done,
            None => thread::yield_now(),
        }
    }
}

#[test]
fn a_low_disk_still_writes_and_reports_when_it_has_space_again() {
    let dir = tempfile::tempdir().unwrap();
    // Half of `free_bytes_min` is free. Writes stop only below a quarter.
    let free_bytes_min = free_bytes(dir.path()) * 2;
    let (outbox, done) = to_owner(8, &Bell::new().unwrap());
    let (commands, command_rx) = to_helper(1);
    let engine = Engine::open(raft_engine::Config {
        dir: dir.path().join(LOG).to_string_lossy().into_owned(),
        ..raft_engine::Config::default()
    });
    let (engine, mark) = (engine.unwrap(), SyncMark::open(dir.path(), true).unwrap());
    let dir = dir.path().to_owned();
    let mut log = LogThread {
        engine,
        last_write: 0,
        mark,
        dir,
        free_bytes_min,
        is_low: false,
        done: outbox,
        writes: Arc::default(),
    };

    let persist = Persist {
        ticket: Ticket(1),
        ..Persist::default()
    };
    assert!(commands.try_send(LogCommand::Persist(persist)).is_ok());
    drop(commands);
    log.run(&command_rx);
    assert_eq!(done.try_recv(), Ok(DiskEvent::Low(true)));
    assert_eq!(
        done.try_recv(),
        Ok(DiskEvent::Persisted(Ticket(1))),
        "the disk is not full"
    );

    log.free_bytes_min = 0;
    assert_eq!(
        log.look().map(|_| done.try_recv()),
        Some(Ok(DiskEvent::Low(false)))
    );
    assert_eq!(
        log.look().map(|_| done.try_recv().is_err()),
        Some(true),
        "reported once"
    );
}
