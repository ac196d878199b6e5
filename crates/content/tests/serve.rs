//! Tests of the responses to `file_request`.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::time::UNIX_EPOCH;

use content::{
    Ask, AskRange, Expected, Outline, SEALED_AT, Served, Store, StoreError, decompress, hash_bytes,
    outline_size,
};
use wire::limit::MIB;
use wire::{ErrorCode, FileId, FilePart, FileRequest, FixedPart, Message, NodeId, ToClient};

const NODE: NodeId = NodeId([1; 16]);

fn a_store(content: &[u8]) -> (tempfile::TempDir, Store, FileId) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(dir.path(), NODE).expect("created");
    store.begin(1, None).expect("begun");
    store.write(1, 0, content).expect("written");
    let file = store
        .commit(1, Expected::Anything, content.len() as u64)
        .expect("stored")
        .file;
    (dir, store, file)
}

fn bytes(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at * 31 % 251) as u8).collect()
}

/// Sends a request, and returns the response's `is_outline`, file length and payload, or the
/// refusal.
fn ask(
    store: &Store,
    file: FileId,
    part: u32,
    offset: u64,
    length: u64,
) -> Result<(bool, u64, Vec<u8>), (ErrorCode, String)> {
    let fixed = FileRequest {
        file_uuid: file,
        offset,
        length,
        request: 9,
        part,
        ..FileRequest::DEFAULT
    };
    let frame = fixed.frame(NODE, &[]);
    let Ok(Message::FileRequest(request, _)) = Message::decode(&frame) else {
        panic!("not a file_request")
    };

    let frames = Ask::of(&request).answer(store, NODE).0;
    match ToClient::decode(&frames[0]).expect("a message") {
        ToClient::FileResponse(response, _) => {
            assert_eq!((response.offset, response.request), (offset, 9));
            let bytes = frames[1..]
                .iter()
                .flat_map(|frame| frame.to_vec())
                .collect();
            Ok((response.is_outline, response.file_length, bytes))
        }
        ToClient::Error(error, detail) => {
            let code = ErrorCode::from_number(error.code).expect("a code");
            Err((code, String::from_utf8_lossy(detail).into_owned()))
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_outline_is_sent_in_ranges_and_verifies_the_blocks() {
    let content = bytes(3 * MIB + 7);
    let (_dir, store, file) = a_store(&content);
    let length = content.len() as u64;
    let (is_outline, file_length, first) =
        ask(&store, file, FilePart::Outline as u32, 0, 96).expect("found");
    assert_eq!((is_outline, file_length, first.len()), (true, length, 96));
    let (.., rest) = ask(&store, file, FilePart::Outline as u32, 96, MIB as u64).expect("found");
    let outline = [first, rest].concat();
    assert_eq!(outline.len() as u64, outline_size(length));
    let outline =
        Outline::decode(&outline, length, Expected::Hash(hash_bytes(&content))).expect("valid");
    for block in 0..4 {
        let (is_outline, _, bytes) = ask(&store, file, 0, block << 20, MIB as u64).expect("found");
        assert!(!is_outline);
        assert!(outline.holds(block, &bytes));
    }
}

#[test]
fn a_file_of_one_block_has_an_empty_outline() {
    let (_dir, store, file) = a_store(b"abc");
    assert_eq!(
        ask(&store, file, FilePart::Outline as u32, 0, 64),
        Ok((true, 3, vec![]))
    );
}

#[test]
fn invalid_requests_are_refused_with_a_reason() {
    let (_dir, store, file) = a_store(&bytes(MIB + 1));
    let refused =
        |part, offset, length| ask(&store, file, part, offset, length).expect_err("refused");
    let (code, detail) = refused(FilePart::Outline as u32, 65, 1);
    assert_eq!(code, ErrorCode::InvalidRequest);
    assert!(
        detail.contains("65+1 of the outline of file") && detail.contains("64 bytes"),
        "{detail}"
    );
    let (code, detail) = refused(0, 0, MIB as u64 + 1);
    assert_eq!(
        (code, detail.contains("at most 1048576")),
        (ErrorCode::InvalidRequest, true)
    );
    let (code, detail) = refused(3, 0, 1);
    assert_eq!(
        (code, detail.contains("unknown part 3 of file")),
        (ErrorCode::InvalidRequest, true)
    );
    let none = ask(
        &store,
        FileId::of(hash_bytes(b"none")),
        FilePart::Outline as u32,
        0,
        64,
    )
    .expect_err("unknown");
    assert_eq!(none.0, ErrorCode::FileUnknown);
}

#[test]
fn a_piece_that_the_reader_cannot_verify_is_not_sent_from_a_damaged_block() {
    let (_dir, store, file) = a_store(&bytes(2 * MIB));
    let at_hand = |offset, is_checked| {
        let request = FileRequest {
            file_uuid: file,
            offset,
            length: 10,
            is_checked,
            ..FileRequest::DEFAULT
        };
        let frame = request.frame(NODE, &[]);
        let Ok(Message::FileRequest(request, _)) = Message::decode(&frame) else {
            panic!("not a file_request")
        };
        Ask::of(&request).at_hand(&store).is_ok()
    };

    // A failing disk changes neither the length nor the time.
    let path = store.path(file).expect("stored");
    fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("it is ours");
    let copy = File::options().write(true).open(path).expect("opened");
    let modified = copy.metadata().and_then(|it| it.modified());
    copy.write_all_at(b"damage", 100).expect("written");
    copy.set_modified(modified.expect("a time")).expect("set");

    assert!(at_hand(0, false) && at_hand(MIB as u64, true));
    assert!(!at_hand(0, true) && !at_hand(MIB as u64 - 1, true));
}

/// A request for the first block of a file, from a receiver that accepts compressed blocks.
fn first_block(file: FileId) -> Ask {
    Ask {
        file,
        request: 9,
        range: AskRange::Part {
            offset: 0,
            length: MIB as u64,
        },
        allows_damage: false,
        is_checked: false,
        accepts_compressed: true,
    }
}

fn read_plain(store: &Store, ask: Ask) -> Vec<u8> {
    let served = ask.read(store).expect("found");
    decompress(&served.frames[0], served.plain_length.into()).expect("a compressed block")
}

/// Changes the first byte of a stored file as a faulty disk does, without a trace in its metadata.
fn set_first_byte(store: &Store, file: FileId, byte: u8) {
    let path = store.path(file).expect("stored");
    let permissions = fs::metadata(&path).expect("exists").permissions();
    fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("changed");

    let open = File::options().write(true).open(&path).expect("exists");
    open.write_all_at(&[byte], 0).expect("written");
    open.set_modified(UNIX_EPOCH + SEALED_AT).expect("changed");
    open.set_permissions(permissions).expect("changed");
    assert!(store.looks_sealed(file));
}

#[test]
fn a_block_that_twenty_workers_fetch_at_once_is_compressed_once() {
    let content = bytes(MIB);
    let (_dir, store, file) = a_store(&content);

    let responses: Vec<Served> = std::thread::scope(|scope| {
        let read = || first_block(file).read(&store).expect("found");
        let threads: Vec<_> = (0..20).map(|_| scope.spawn(read)).collect();
        threads.into_iter().flat_map(|it| it.join()).collect()
    });

    let buffers: BTreeSet<_> = responses.iter().map(|it| it.frames[0].as_ptr()).collect();
    assert_eq!((responses.len(), buffers.len()), (20, 1));
    assert!(read_plain(&store, first_block(file)) == content);
}

#[test]
fn a_deleted_file_is_not_served_from_the_cache() {
    let (_dir, store, file) = a_store(&bytes(MIB));
    read_plain(&store, first_block(file));

    store.trash(file).expect("deleted");

    let refusal = first_block(file).read(&store).expect_err("refused");
    assert_eq!(refusal.code, StoreError::FileUnknown(file).code());
}

#[test]
fn a_damaged_block_leaves_the_cache_when_its_file_is_replaced() {
    let content = bytes(MIB);
    let (_dir, store, file) = a_store(&content);
    set_first_byte(&store, file, 0xFF);
    assert_eq!(read_plain(&store, first_block(file))[0], 0xFF);

    store.check(file).expect_err("damaged");
    store.begin(2, None).expect("begun");
    store.write(2, 0, &content).expect("written");
    store
        .commit(2, Expected::Anything, MIB as u64)
        .expect("stored");

    assert!(read_plain(&store, first_block(file)) == content);
}

#[test]
fn a_block_that_was_misread_once_reaches_no_checked_request_and_is_dropped_by_a_check() {
    let content = bytes(MIB);
    let (_dir, store, file) = a_store(&content);
    set_first_byte(&store, file, 0xFF);
    assert_eq!(read_plain(&store, first_block(file))[0], 0xFF);
    set_first_byte(&store, file, content[0]);

    let checked = Ask {
        is_checked: true,
        ..first_block(file)
    };
    assert!(read_plain(&store, checked) == content);

    store.check(file).expect("intact");
    assert!(read_plain(&store, first_block(file)) == content);
}
