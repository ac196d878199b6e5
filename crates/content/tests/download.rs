//! Tests of downloads into memory, from nodes that send correct data, send wrong data, or lack the
//! file.

use std::borrow::Cow;
use std::collections::BTreeMap;

use content::{Download, FetchError, OutlineHasher, RangeCheck, StoredRange, hash_bytes};
use node::Frame;
use proptest::prelude::*;
use wire::limit::{BLOCK_SIZE, MIB};
use wire::{
    ErrorCode, FileId, FilePart, FileResponse, FixedPart, Instant, JobId, Kind, Message, NodeId,
    PeerId, error_frame,
};

const ME: NodeId = NodeId([1; 16]);
const THEM: NodeId = NodeId([2; 16]);
const NOW: Instant = Instant(1);
const A: PeerId = PeerId(1);
const B: PeerId = PeerId(2);

fn bytes(length: usize) -> Vec<u8> {
    (0..length as u64)
        .map(|at| (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8)
        .collect()
}

fn named(peer: PeerId) -> (PeerId, String) {
    (peer, format!("s{}", peer.0))
}

/// Requested ranges of a file: offset and length.
type Ranges = Vec<(u64, u64)>;

/// How a source answers.
#[derive(Clone, Copy, PartialEq)]
enum ReplicaClient {
    Honest,
    /// Sends wrong blocks.
    Wrong,
    /// Does not have the file.
    Empty,
}

/// Answers all requests, and returns the requested ranges of the file.
fn answer(download: &mut Download, content: &[u8], replicas: [ReplicaClient; 2]) -> Ranges {
    answer_from(download, |_| Some(content), replicas)
}

/// Like `answer`, for sources of several files.
fn answer_from<'a>(
    download: &mut Download,
    content_of: impl Fn(FileId) -> Option<&'a [u8]>,
    replicas: [ReplicaClient; 2],
) -> Ranges {
    let mut ranges = Vec::new();
    for (to, frame) in download.take_requests() {
        let Ok(Message::FileRequest(asked, _)) = Message::decode(&frame) else {
            panic!("{frame:?}")
        };
        let replica = replicas[to.0 as usize - 1];
        let Some(content) = content_of(asked.file_uuid).filter(|_| replica != ReplicaClient::Empty)
        else {
            let refusal = error_frame(
                THEM,
                ErrorCode::FileUnknown,
                Some(Kind::FileRequest),
                asked.request,
                JobId::NIL,
                "no",
            );
            download.receive(to, vec![refusal.into()], NOW);
            continue;
        };

        let offset = asked.offset;
        let file_length = content.len() as u64;
        let request = asked.request;
        let mut fixed = FileResponse {
            file_uuid: asked.file_uuid,
            file_length,
            offset,
            request,
            ..FileResponse::DEFAULT
        };
        let mut outline = OutlineHasher::default();
        let mut source = Cow::from(content);
        if asked.part == FilePart::Outline as u32 {
            fixed.is_outline = true;
            outline.update(content);
            source = outline.finish().encode().into();
        } else {
            ranges.push((offset, asked.length));
        }

        let end = (offset + asked.length).min(source.len() as u64);
        let mut payload = source[offset.min(end) as usize..end as usize].to_vec();
        if replica == ReplicaClient::Wrong && asked.part != FilePart::Outline as u32 {
            payload[0] ^= 1;
        }
        download.receive(to, vec![fixed.frame(THEM, &[]).into(), payload.into()], NOW);
    }
    ranges
}

/// Reads the rest of the download.
fn read(
    download: &mut Download,
    content: &[u8],
    replicas: [ReplicaClient; 2],
) -> Result<(Vec<u8>, Ranges), FetchError> {
    let mut read = Vec::new();
    let mut ranges = Vec::new();
    while !download.is_complete() {
        while let Some(block) = download.next_block(NOW) {
            read.extend_from_slice(&block);
            assert!(download.position() <= download.length());
        }
        ranges.extend(answer(download, content, replicas));
        download.check()?;
    }
    Ok((read, ranges))
}

fn of_file(content: &[u8], replicas: &[PeerId]) -> Download {
    let mut download = Download::of_file(ME, 100, hash_bytes(content), content.len() as u64);
    download.set_replicas(
        &replicas.iter().copied().map(named).collect::<Vec<_>>(),
        NOW,
    );
    download
}

#[test]
fn files_of_all_sizes_around_a_block_are_read_once_and_in_order() {
    for length in [0, 1, MIB - 1, MIB, MIB + 1, 40 * MIB + 7] {
        let content = bytes(length);
        let mut download = of_file(&content, &[A]);
        let (read, mut ranges) =
            read(&mut download, &content, [ReplicaClient::Honest; 2]).expect("read");
        assert!(read == content, "{length}");
        ranges.sort_unstable();
        let blocks = content.len().div_ceil(BLOCK_SIZE).max(1);
        assert_eq!(ranges.len(), blocks, "each block is requested once");
        assert_eq!(
            ranges.iter().map(|(_, length)| length).sum::<u64>(),
            length as u64
        );
    }
}

#[test]
fn only_the_bytes_of_a_piece_are_requested() {
    let content = bytes(3 * MIB);
    let file = FileId::of(hash_bytes(&content));
    let piece = |offset: usize, length: usize| {
        let mut download = Download::of_piece(ME, 100, file, (offset as u64, length as u64));
        download.set_replicas(&[named(A)], NOW);
        read(&mut download, &content, [ReplicaClient::Honest; 2])
    };
    let (read, ranges) = piece(5, MIB + 2).expect("it is within the file");
    assert!(read == content[5..MIB + 7]);
    assert_eq!(ranges, [(5, MIB as u64), (5 + MIB as u64, 2)]);
    assert_eq!(piece(7, 0).expect("it is within the file").0, b"");
    assert!(
        matches!(piece(3 * MIB - 1, 2), Err(FetchError::OutOfRange { file_length, .. }) if file_length == 3 << 20)
    );
}

#[test]
fn a_continued_download_requests_only_what_is_missing_or_wrong() {
    let content = bytes(4 * MIB + 9);
    let mut download = of_file(&content, &[A]);
    assert!(
        !download.skip(&content[..MIB]),
        "the outline has not arrived"
    );
    assert_eq!(
        answer(&mut download, &content, [ReplicaClient::Honest; 2]),
        []
    );
    assert!(download.has_outline());
    assert!(download.skip(&content[..MIB]) && download.skip(&content[MIB..2 * MIB]));
    assert!(!download.skip(&content[..MIB]) && !download.skip(&content[2 * MIB..3 * MIB - 1]));
    assert_eq!(download.position(), 2 * MIB as u64);
    let (read, ranges) = read(&mut download, &content, [ReplicaClient::Honest; 2]).expect("read");
    assert!(
        read == content[2 * MIB..] && ranges.iter().all(|(offset, _)| *offset >= 2 << 20),
        "{ranges:?}"
    );
}

#[test]
fn another_replica_is_asked_for_wrong_blocks_and_unknown_files() {
    let content = bytes(3 * MIB);
    for other in [ReplicaClient::Wrong, ReplicaClient::Empty] {
        let (read, _) = read(
            &mut of_file(&content, &[A, B]),
            &content,
            [other, ReplicaClient::Honest],
        )
        .expect("B has it");
        assert!(read == content);
    }
    let failed = read(
        &mut of_file(&content, &[A]),
        &content,
        [ReplicaClient::Wrong; 2],
    )
    .expect_err("A has it wrong");
    assert!(
        matches!(&failed, FetchError::Wrong { replicas, .. } if *replicas == ["s1"]),
        "{failed:?}"
    );
}

#[test]
fn a_failed_download_continues_with_other_replicas() {
    let content = bytes(3 * MIB);
    let mut download = of_file(&content, &[A]);
    let replicas = [ReplicaClient::Empty, ReplicaClient::Honest];
    let failed = read(&mut download, &content, replicas).expect_err("A does not have it");
    assert!(matches!(failed, FetchError::FileUnknown(_)), "{failed:?}");
    download.set_replicas(&[named(A), named(B)], NOW);
    assert!(read(&mut download, &content, replicas).expect("B has it").0 == content);
}

#[test]
fn an_answer_may_omit_an_empty_payload_or_split_a_long_one() {
    let mut frames: Vec<Frame> = [b"head".to_vec()].map(Frame::from).into();
    assert_eq!(
        (content::take_payload(&mut frames).len(), frames.len()),
        (0, 1)
    );
    frames.extend([b"ab".to_vec(), b"c".to_vec()].map(Frame::from));
    assert_eq!(
        (&*content::take_payload(&mut frames), frames.len()),
        (&b"abc"[..], 1)
    );
}

/// Files on one honest source, which counts the round trips and the requests.
struct Shelf {
    files: BTreeMap<FileId, Vec<u8>>,
    trips: usize,
    requests: usize,
}

impl Shelf {
    /// Creates files with these lengths, and also returns the range of each file.
    fn with_lengths(lengths: impl IntoIterator<Item = usize>) -> (Self, Vec<StoredRange>) {
        let mut files = BTreeMap::new();
        let mut ranges = Vec::new();
        for (position, length) in lengths.into_iter().enumerate() {
            let content = [&position.to_le_bytes()[..], &bytes(length)].concat();
            let range = StoredRange::of_file(hash_bytes(&content), content.len() as u64);
            files.insert(range.file, content);
            ranges.push(range);
        }

        let shelf = Self {
            files,
            trips: 0,
            requests: 0,
        };
        (shelf, ranges)
    }

    fn read(&mut self, list: &mut Download, range: &StoredRange) -> Result<Vec<u8>, FetchError> {
        assert!(list.seek(range, NOW));

        let mut read = Vec::new();
        while !list.is_complete() {
            if let Some(block) = list.next_block(NOW) {
                read.extend_from_slice(&block);
                continue;
            }
            list.check()?;

            let content_of = |file| self.files.get(&file).map(Vec::as_slice);
            self.requests += answer_from(list, content_of, [ReplicaClient::Honest; 2]).len();
            self.trips += 1;
            assert!(self.trips < 1_000, "it makes no progress");
        }
        Ok(read)
    }

    fn expected(&self, range: &StoredRange) -> Option<&[u8]> {
        let end = range.offset + range.length;
        self.files
            .get(&range.file)?
            .get(range.offset as usize..end as usize)
    }

    fn expect_all(&mut self, ranges: &[StoredRange]) {
        let mut list = list_of(ranges);
        for range in ranges {
            let read = self.read(&mut list, range).expect("it is there");
            assert!(Some(&read[..]) == self.expected(range), "{range:?}");
        }
    }
}

fn list_of(ranges: &[StoredRange]) -> Download {
    let mut list = Download::new(ME, 100, ranges.to_vec());
    list.set_replicas(&[named(A)], NOW);
    list
}

fn piece_of(whole: StoredRange, offset: u64, length: u64) -> StoredRange {
    StoredRange {
        offset,
        length,
        check: RangeCheck::Replica,
        ..whole
    }
}

#[test]
fn a_list_of_small_files_takes_few_round_trips() {
    let (mut shelf, files) = Shelf::with_lengths([100; 2_000]);
    shelf.expect_all(&files);
    assert!(shelf.trips <= 20, "{}", shelf.trips);
}

#[test]
fn neighbouring_pieces_share_a_request_even_if_the_list_alternates_between_files() {
    let (mut shelf, files) = Shelf::with_lengths([100_000; 3]);
    let piece = |at: u64| piece_of(files[at as usize % 3], at / 3 * 100, 10);

    shelf.expect_all(&Vec::from_iter((0..3_000).map(piece)));
    assert_eq!((shelf.trips, shelf.requests), (1, 3));
}

/// The index of a file, the piece to read (`None` for the whole file), and whether the test reads
/// it.
type ListItem = (usize, Option<(u64, u64)>, bool);

fn list_item() -> impl Strategy<Value = ListItem> {
    let size = || prop_oneof![3 => 1..5_000_u64, 1 => 1..2 * MIB as u64];
    let piece = prop::option::weighted(0.8, (size(), size()));
    (0..4_usize, piece, prop::bool::weighted(0.8))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn a_list_returns_the_right_bytes_whatever_else_is_skipped_or_missing(
        items in prop::collection::vec(list_item(), 1..30),
    ) {
        let (mut shelf, files) = Shelf::with_lengths([20_000, 20_000, MIB, 2 * MIB + 3]);
        shelf.files.remove(&files[0].file);
        let range_of = |&(file, piece, _): &ListItem| match piece {
            Some((offset, length)) => piece_of(files[file], offset, length),
            None => files[file],
        };
        let ranges = Vec::from_iter(items.iter().map(range_of));

        let mut list = list_of(&ranges);
        for range in items.iter().filter(|(.., is_read)| *is_read).map(range_of) {
            let read = shelf.read(&mut list, &range);
            if let Err(FetchError::OutOfRange { .. }) = read {
                let mut neighbours = ranges.iter().filter(|other| other.file == range.file);
                prop_assert!(neighbours.any(|other| shelf.expected(other).is_none()));
                continue;
            }
            prop_assert!(read.as_deref().ok() == shelf.expected(&range), "{range:?}");
        }
    }
}
