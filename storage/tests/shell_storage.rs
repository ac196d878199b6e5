//! A `zg-storage` process with real sockets: uploads, downloads, damaged files, and restarts in the
//! middle of a transfer.

use std::time::Duration;

use content::{
    Download, FetchError, PutError, ReplicaAddress, ReplicaClient, Source, SourcePart, hash_bytes,
};
use node::{Certificate, PeerClass};
use wire::limit::MIB;
use wire::record::StoredFile;
use wire::{
    BootNonce, ErrorCode, FileAddress, FileClass, FileId, FilePart, FileRequest, FixedPart,
    Message, NodeId, Role,
};

use crate::process::{RawClient, Site, bytes, fetch};
use crate::slow_link;

const TIMEOUT: Duration = Duration::from_secs(30);
const ANY_PORT: &str = "tcp://127.0.0.1:*";

fn whole(file: FileId) -> FileAddress {
    FileAddress { file, piece: None }
}

#[test]
fn files_can_be_stored_and_fetched_over_both_sockets() {
    let site = Site::new();
    let mut running = site.start(ANY_PORT);

    for mut replica in [site.connect(&running), site.connect_bulk(&running)] {
        for length in [0, 1, MIB - 1, MIB, MIB + 1, 20 * MIB + 7] {
            let content = bytes(length);
            let stored = replica
                .put(
                    &mut Source::of_bytes(content.clone()),
                    FileClass::Input,
                    TIMEOUT,
                )
                .expect("stored");
            let hash = hash_bytes(&content);
            assert_eq!(
                (stored.file, stored.hash, stored.length),
                (FileId::of(hash), hash, length as u64)
            );

            let [receipt] = stored.receipts[..] else {
                panic!("one receipt: {stored:?}")
            };
            assert_eq!(receipt.node, site.node);
            let key = &site.receipt_key;
            assert!(content::verify_receipt(
                key,
                site.node,
                stored.file,
                hash,
                length as u64,
                &receipt.mac
            ));

            let fetched = fetch(&mut replica, &stored, None).expect("fetched");
            assert!(fetched == content);
            if length > 10 {
                let fetched =
                    fetch(&mut replica, &stored, Some((3, length as u64 - 5))).expect("fetched");
                assert!(fetched == content[3..length - 2]);
            }
        }

        let known = FileId::of(hash_bytes(&bytes(MIB)));
        assert_eq!(
            replica.have(&[known, FileId::NIL, known], TIMEOUT),
            Ok(vec![true, false, true])
        );

        let of = |hash| StoredFile {
            file: FileId::of(hash),
            hash,
            length: MIB as u64,
            class: FileClass::Input,
            receipts: Vec::new(),
        };
        let unknown = of(hash_bytes(b"never stored"));
        assert_eq!(
            fetch(&mut replica, &unknown, None),
            Err(FetchError::FileUnknown(whole(unknown.file)))
        );

        let beyond = fetch(
            &mut replica,
            &of(hash_bytes(&bytes(MIB))),
            Some((MIB as u64 - 1, 2)),
        );
        assert!(
            matches!(beyond, Err(FetchError::OutOfRange { .. })),
            "{beyond:?}"
        );
    }

    assert_eq!(running.terminate(), Some(0));
    assert_eq!(
        std::fs::read_dir(site.path("data/staging"))
            .expect("exists")
            .count(),
        0
    );
}

#[test]
fn a_block_that_takes_four_seconds_is_sent_only_once() {
    let site = Site::new();
    let running = site.start(ANY_PORT);
    let there = bytes(3 * MIB / 2);
    let new = bytes(4 * MIB / 3);
    let stored = site
        .connect(&running)
        .put(
            &mut Source::of_bytes(there.clone()),
            FileClass::Input,
            TIMEOUT,
        )
        .expect("stored");

    let link = slow_link::to(&running.control, MIB / 4);
    let through_link = || site.connect_to(&link.address);
    // The timeout is shorter than one block takes, so a partly sent block must count as progress.
    let timeout = Duration::from_secs(3);

    std::thread::scope(|scope| {
        let upload = scope.spawn(|| {
            through_link().put(
                &mut Source::of_bytes(new.clone()),
                FileClass::Input,
                timeout,
            )
        });
        assert!(fetch(&mut through_link(), &stored, None).expect("fetched") == there);
        assert_eq!(
            upload.join().expect("no panic").expect("stored").length,
            new.len() as u64
        );
    });

    let carried = link.bytes_carried();
    let needed = there.len() + new.len();
    assert!(
        carried < needed * 11 / 10,
        "{carried} bytes were sent for {needed}"
    );
}

#[test]
fn an_unencrypted_socket_requires_a_token() {
    let site = Site::new();
    let known = NodeId::random();
    let other = NodeId::random();
    for (node, name) in [(known, "known"), (other, "other")] {
        let certificate = Certificate::new()
            .with("role", Role::Client)
            .with("node", node);
        certificate
            .save_public(site.path("keys").join(format!("{name}.key")))
            .expect("saved");
    }
    let running = site.start_with(
        "tcp://127.0.0.1:0",
        "bulk_bind = 'tcp://127.0.0.1:0'\nbulk_encryption = 'off'",
    );
    assert!(
        running.bulk.starts_with("plain://127.0.0.1:"),
        "{}",
        running.bulk
    );
    let connect = |node, endpoint| {
        let role = Role::Storage;
        let class = PeerClass::Bulk;
        let address = ReplicaAddress {
            endpoint,
            key: None,
            role,
            class,
            is_drained: false,
        };
        ReplicaClient::connect(node, BootNonce::new(1, 1), Certificate::new(), &address)
            .expect("an endpoint")
    };
    let of = |node| content::bulk_address(&site.receipt_key, node, &running.bulk);
    let content = bytes(3 << 20);
    let put = connect(known, of(known))
        .put(
            &mut Source::of_bytes(content.clone()),
            FileClass::Input,
            TIMEOUT,
        )
        .expect("allowed");
    assert_eq!(
        fetch(&mut connect(known, of(known)), &put, None).expect("allowed"),
        content
    );

    let stranger = NodeId::random();
    for (node, endpoint) in [
        (known, running.bulk.clone()),
        (known, of(other)),
        (stranger, of(stranger)),
    ] {
        let refused = fetch(&mut connect(node, endpoint), &put, None);
        assert!(
            matches!(
                refused,
                Err(FetchError::Refused {
                    code: ErrorCode::NotAllowed,
                    ..
                })
            ),
            "{refused:?}"
        );
    }
}

#[test]
fn an_upload_continues_after_a_restart_of_the_storage_node() {
    let site = Site::new();
    let mut running = site.start(ANY_PORT);
    let address = running.control.clone();
    let mut replica = site.connect(&running);
    let content = bytes(192 * MIB);
    let hash = hash_bytes(&content);
    let path = site.path("content");
    std::fs::write(&path, &content).expect("written");
    let putting = std::thread::spawn(move || {
        let mut source = Source::of_file(&path).expect("exists");
        replica.put_hashed(&mut source, hash, FileClass::Input, Duration::from_secs(60))
    });
    while site.staged() < 8 * MIB as u64 {
        assert!(!putting.is_finished(), "{:?}", putting.join());
        std::thread::yield_now();
    }
    running.kill();
    assert!(
        !putting.is_finished(),
        "the upload ended before the restart"
    );
    let running = site.start(&address);
    let stored = putting.join().expect("no panic").expect("stored");
    assert_eq!(stored.length, content.len() as u64);
    let mut replica = site.connect_bulk(&running);
    let fetched = fetch(&mut replica, &stored, None).expect("fetched");
    assert!(fetched == content);
}

#[test]
fn a_second_attempt_resumes_the_upload_and_leaves_no_staged_data() {
    let site = Site::new();
    let running = site.start(ANY_PORT);
    let mut replica = site.connect(&running);
    let content = bytes(20 * MIB);
    let hash = hash_bytes(&content);
    let path = site.path("late");

    // The last byte cannot be read yet, so the first attempt fails.
    let parts = || {
        let late = SourcePart::File {
            path: path.clone(),
            offset: 0,
            length: 1,
        };
        Source::new(vec![
            SourcePart::Bytes(content[..content.len() - 1].to_vec()),
            late,
        ])
    };
    let failed = replica.put_hashed(&mut parts(), hash, FileClass::Input, TIMEOUT);
    assert!(matches!(failed, Err(PutError::Local { .. })), "{failed:?}");

    std::fs::write(&path, &content[content.len() - 1..]).expect("written");
    let stored = replica
        .put_hashed(&mut parts(), hash, FileClass::Input, TIMEOUT)
        .expect("stored");
    assert_eq!(stored.hash, hash);
    assert_eq!(
        std::fs::read_dir(site.path("data/staging"))
            .expect("exists")
            .count(),
        0
    );
}

#[test]
fn a_download_continues_after_a_restart_of_the_storage_node() {
    let site = Site::new();
    let mut running = site.start(ANY_PORT);
    let address = running.control.clone();
    let content = bytes(64 * MIB);
    let mut replica = site.connect(&running);
    let stored = replica
        .put(
            &mut Source::of_bytes(content.clone()),
            FileClass::Input,
            TIMEOUT,
        )
        .expect("stored");
    let mut received = Vec::new();
    let mut restarted = None;
    let download = |node, request| Download::of_file(node, request, stored.hash, stored.length);
    let fetched = replica.fetch(download, Duration::from_secs(60), &mut |piece| {
        received.extend_from_slice(piece);
        if received.len() > 20 * MIB && restarted.is_none() {
            running.kill();
            restarted = Some(site.start(&address));
        }
        Ok(())
    });
    fetched.expect("fetched");
    assert!(received == content && restarted.is_some());
}

#[test]
fn a_file_that_exceeds_the_disk_is_refused_before_the_first_byte() {
    let site = Site::new();
    let running = site.start(ANY_PORT);
    let mut replica = site.connect(&running);

    let endless = SourcePart::File {
        path: "/dev/zero".into(),
        offset: 0,
        length: 1 << 43,
    };
    let refused = replica.put_hashed(
        &mut Source::new(vec![endless]),
        hash_bytes(b"whatever"),
        FileClass::Input,
        TIMEOUT,
    );
    assert!(
        matches!(
            refused,
            Err(PutError::Refused {
                code: ErrorCode::DiskFull,
                ..
            })
        ),
        "{refused:?}"
    );

    let wrong = replica.put_hashed(
        &mut Source::of_bytes(bytes(9)),
        hash_bytes(b"whatever"),
        FileClass::Input,
        TIMEOUT,
    );
    assert!(
        matches!(
            wrong,
            Err(PutError::Refused {
                code: ErrorCode::HashMismatch,
                ..
            })
        ),
        "{wrong:?}"
    );

    assert_eq!(
        std::fs::read_dir(site.path("data/staging"))
            .expect("exists")
            .count(),
        0
    );
}

#[test]
fn a_short_request_for_a_large_file_is_refused_with_advice() {
    let site = Site::new();
    let running = site.start(ANY_PORT);
    // A sparse file uses no disk space, but is sent as 65 MiB of zeros.
    let path = site.path("sparse");
    std::fs::File::create(&path)
        .expect("created")
        .set_len(65 * MIB as u64)
        .expect("sized");
    let mut replica = site.connect_bulk(&running);
    let stored = replica
        .put(
            &mut Source::of_file(&path).expect("exists"),
            FileClass::Input,
            TIMEOUT,
        )
        .expect("stored");

    let mut client = RawClient::connect(&site, &running);
    let request = FileRequest {
        file_uuid: stored.file,
        ..FileRequest::DEFAULT
    }
    .seed_frame(client.node, &[]);
    let answer = client.request(request);
    let Ok(Message::Error(error, detail)) = Message::decode(&answer[0]) else {
        panic!("{answer:?}")
    };
    assert_eq!(error.code, ErrorCode::TooLarge as u16);
    assert!(
        String::from_utf8_lossy(detail).contains("ranges"),
        "{detail:?}"
    );

    assert_eq!(
        fetch(&mut replica, &stored, Some((65 * MIB as u64 - 2, 2))),
        Ok(vec![0, 0])
    );
}

/// Flips a bit of a stored file directly on disk.
fn flip(site: &Site, file: FileId, at: u64) -> std::path::PathBuf {
    use std::os::unix::fs::{FileExt, PermissionsExt};
    let name = file.to_string();
    let path = site
        .path("data/files")
        .join(&name[0..2])
        .join(&name[2..4])
        .join(format!("{name}.dat"));
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("changed");
    let open = std::fs::File::options()
        .read(true)
        .write(true)
        .open(&path)
        .expect("exists");
    let mut byte = [0];
    open.read_exact_at(&mut byte, at).expect("read");
    open.write_all_at(&[byte[0] ^ 1], at).expect("written");
    path
}

#[test]
fn a_modified_file_is_checked_and_the_next_upload_replaces_a_damaged_one() {
    let site = Site::new();
    let running = site.start(ANY_PORT);
    let mut replica = site.connect(&running);
    let content = bytes(3 * MIB + 5);
    let stored = replica
        .put(
            &mut Source::of_bytes(content.clone()),
            FileClass::Input,
            TIMEOUT,
        )
        .expect("stored");
    flip(&site, stored.file, 7);
    flip(&site, stored.file, 7);
    assert_eq!(
        replica.have(&[stored.file], TIMEOUT),
        Ok(vec![false]),
        "it has to be checked first"
    );
    let fetched = fetch(&mut replica, &stored, None).expect("fetched");
    assert!(fetched == content);
    assert_eq!(replica.have(&[stored.file], TIMEOUT), Ok(vec![true]));

    flip(&site, stored.file, 7);
    assert_eq!(
        fetch(&mut replica, &stored, None),
        Err(FetchError::FileUnknown(whole(stored.file)))
    );
    let again = replica
        .put(
            &mut Source::of_bytes(content.clone()),
            FileClass::Input,
            TIMEOUT,
        )
        .expect("stored");
    assert_eq!(again, stored);
    assert!(fetch(&mut replica, &stored, None).expect("fetched") == content);

    // The same without a read before the upload.
    flip(&site, stored.file, 2 * MIB as u64);
    assert_eq!(
        replica.put(
            &mut Source::of_bytes(content.clone()),
            FileClass::Input,
            TIMEOUT
        ),
        Ok(again)
    );
    assert!(fetch(&mut replica, &stored, None).expect("fetched") == content);
}

#[test]
fn a_missing_outline_is_created_again_before_it_is_sent() {
    let site = Site::new();
    let running = site.start(ANY_PORT);
    let mut replica = site.connect(&running);
    let stored = replica
        .put(
            &mut Source::of_bytes(bytes(3 * MIB)),
            FileClass::Input,
            TIMEOUT,
        )
        .expect("stored");

    let name = stored.file.to_string();
    let outline = site
        .path("data/files")
        .join(&name[0..2])
        .join(&name[2..4])
        .join(format!("{name}.out"));
    let kept = std::fs::read(&outline).expect("exists");
    std::fs::remove_file(&outline).expect("changed");

    let mut client = RawClient::connect(&site, &running);
    let file_uuid = stored.file;
    let part = FilePart::Outline as u32;
    let request = FileRequest {
        file_uuid,
        length: 96,
        request: 5,
        part,
        ..FileRequest::DEFAULT
    };

    let mut refusals = 0;
    let received = loop {
        let answer = client.request(request.frame(client.node, &[]));
        match Message::decode(&answer[0]) {
            Ok(Message::FileResponse(..)) => break answer[1].clone(),
            Ok(Message::Error(error, _)) if error.code == ErrorCode::NotReady as u16 => {
                refusals += 1
            }
            other => panic!("{other:?}"),
        }
    };
    assert!(received == kept && refusals > 0, "{refusals}");
    assert!(std::fs::read(&outline).expect("exists") == kept);
}
