//! The decoders of `wire`: messages, their bodies, trees and log entries.

use std::fmt::Debug;

use content::tree::{Tree, TreeWriter};
use fuzz::{Plan, memory, sample};
use job::{ChunkValues, PlaceholderValues, TableRow, replace};
use master::core::log;
use wire::change::AccessChange;
use wire::event::LogEvent;
use wire::job::{JobAdditions, JobBody, JobControl, JobSpec};
use wire::query::AnyQuery;
use wire::record::{
    self, ChunkItem, ChunkRecord, FileRecord, JobRecord, NodeInputs, NodeRecord, StatusRecord,
    StoredFile,
};
use wire::result::{OutputEntry, OutputIndex};
use wire::{
    ArraySpec, ChunkSet, ChunkState, DecodeError, DependencyKind, EntryKind, Hash, Message, NodeId,
    Reader, Record, WallTime, Writer, run, running,
};

use crate::for_each_plan;

/// Returns the maximum allocation for an input of this length. Decoded records take more space than
/// their bytes.
fn space_for(bytes: &[u8]) -> usize {
    64 * 1024 + 64 * bytes.len()
}

/// Decodes a record, and checks that it survives a round trip through its encoding. Returns false
/// if it is invalid.
fn check_encoding<T: PartialEq + Debug>(
    bytes: &[u8],
    decode: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
    encode: impl Fn(&T, &mut Writer),
) -> bool {
    let Ok(read) = decode(&mut Reader::new(bytes)) else {
        return false;
    };
    let mut to = Writer::new();
    encode(&read, &mut to);
    let mut from = Reader::new(&to.bytes);
    assert_eq!(decode(&mut from).as_ref(), Ok(&read));
    assert!(from.is_empty(), "the encoded record has surplus bytes");
    true
}

/// Like `check_encoding`, for a record with numbered fields.
fn check_record<T: for<'a> Record<'a> + PartialEq + Debug>(bytes: &[u8]) {
    let Ok(read) = T::from_record_lenient(bytes) else {
        return;
    };
    assert_eq!(T::from_record(&read.to_record()), Ok(read));
}

/// Decodes the bytes as every type.
fn decode_as_every_type(bytes: &[u8]) {
    check_encoding(bytes, StoredFile::decode, StoredFile::encode);
    check_record::<AnyQuery>(bytes);
    check_record::<AccessChange>(bytes);
    check_record::<JobSpec>(bytes);
    check_record::<JobAdditions>(bytes);
    check_record::<NodeRecord>(bytes);
    check_record::<JobRecord>(bytes);
    check_record::<ChunkRecord>(bytes);
    check_record::<FileRecord>(bytes);
    check_record::<StatusRecord>(bytes);
    check_record::<NodeInputs>(bytes);
    let mut from = Reader::new(bytes);
    while let Ok(event) = LogEvent::decode(&mut from) {
        let mut to = Writer::new();
        event.encode(&mut to);
        assert_eq!(LogEvent::decode(&mut Reader::new(&to.bytes)), Ok(event));
    }
    if let Ok(index) = OutputIndex::decode(bytes) {
        assert_eq!(OutputIndex::decode(&index.encode()), Ok(index));
    }
    if let Ok(set) = ChunkSet::from_bytes(bytes) {
        assert_eq!(ChunkSet::from_bytes(&set.to_bytes()), Ok(set));
    }
    if let Ok((stamp, frames)) = log::decode_entry(bytes) {
        let entry = log::encode_entry(stamp, frames.iter().copied());
        assert_eq!(log::decode_entry(&entry), Ok((stamp, frames)));
    }
    let _ = record::records::<ChunkItem>(bytes);
}

fn read_job(body: &[u8], program_length: u64, num_input_files: u64, chunk_count: u32) {
    let Ok(parts) = JobBody::decode(body, program_length, num_input_files) else {
        return;
    };
    let Ok(spec) = parts.submitted_spec() else {
        return;
    };
    let whole = JobBody::encode(parts.program, parts.inputs, &spec);
    let again =
        JobBody::decode(&whole, program_length, num_input_files).expect("encoded jobs are valid");
    assert_eq!(again.submitted_spec().as_ref(), Ok(&spec));
    let is_valid = job::check_spec(&spec, &parts, chunk_count).is_ok();
    for chunk in [0, 1, chunk_count.wrapping_sub(1)] {
        let number = spec.array.number(chunk);
        if is_valid && chunk < chunk_count {
            assert_eq!(spec.array.index(number), Some(chunk), "{:?}", spec.array);
        }
    }
}

/// Decodes the body of a message as its receiver does.
fn read_body(message: &Message<'_>) {
    match *message {
        Message::SubmitJob(ref fixed, body) => {
            let program_length = fixed.program_length;
            let num_input_files = fixed.num_input_files;
            read_job(body, program_length, num_input_files, fixed.chunk_count);
        }
        Message::WorkerRequest(ref fixed, body) => {
            let program_length = fixed.program_length;
            let num_input_files = fixed.num_input_files;
            read_job(body, program_length, num_input_files, fixed.chunk_count);
        }
        Message::WorkerStatus(ref fixed, body) => {
            let num_files = fixed.num_files;
            let num_runs = fixed.num_runs;
            if let Ok((files, runs)) = run::decode_results(body, num_files, num_runs) {
                let whole = run::encode_results(&files, &runs);
                assert_eq!(
                    run::decode_results(&whole, num_files, num_runs),
                    Ok((files, runs))
                );
            }
            if let Ok(chunks) = running::decode_running(body, fixed.num_items) {
                // Each age takes at least one byte.
                assert!(chunks.count() <= body.len());
            }
        }
        Message::Inventory(ref fixed, body) => {
            if let Ok((report, rest)) = wire::credit::CreditReport::split(body, fixed.credit_length)
            {
                let _ = report.map(|report| report.read(wire::Instant(1)));
                let _ = record::records_of::<ChunkItem>(rest, fixed.num_items);
            }
        }
        Message::Lost(ref fixed, body) => {
            let _ = record::records_of::<ChunkItem>(body, fixed.num_items);
        }
        _ => {}
    }
}

#[test]
fn every_kind_of_message_has_a_sample() {
    let samples = sample::frames();
    for row in wire::KINDS {
        assert!(
            samples.iter().any(|frame| frame[0] == row.kind as u8),
            "{} has no sample",
            row.name
        );
    }
    assert!(samples.iter().all(|frame| Message::decode(frame).is_ok()));
}

#[test]
fn messages_are_decoded_or_refused() {
    let samples = sample::frames();
    for_each_plan!(100_000, |plan: &mut Plan<'_>| {
        let mut frame = plan.pick(&samples).clone();
        plan.damage(&mut frame, &samples);
        memory::bounded(space_for(&frame), || {
            let Ok(message) = Message::decode(&frame) else {
                return;
            };
            assert_eq!(message.kind() as u8, frame[0]);
            read_body(&message);
        });
    });
}

/// Returns valid records of every type.
fn bodies() -> Vec<Vec<u8>> {
    let mut file = Writer::new();
    sample::stored_file(b"bytes").encode(&mut file);
    let mut bodies = vec![
        sample::node(sample::WORKER, wire::Role::Worker).to_record(),
        file.bytes,
        StatusRecord {
            term: 3,
            ..StatusRecord::default()
        }
        .to_record(),
        NodeInputs {
            node: sample::WORKER,
            counts: Default::default(),
        }
        .to_record(),
    ];

    let submits = [(); 2].map(|()| sample::submit(1, sample::JOBS[0], &sample::spec()));
    for event in sample::events(&submits) {
        let mut body = Writer::new();
        event.encode(&mut body);
        bodies.push(body.bytes);
    }

    let counts = record::ChunkCounts {
        waiting: 3,
        finished: 9,
        ..Default::default()
    };
    let job = JobRecord {
        owner: "ann".parse().unwrap(),
        submitted_at: WallTime(sample::WALL),
        started_at: Some(WallTime(sample::WALL)),
        name: b"name".to_vec(),
        command: b"true".to_vec(),
        control: JobControl {
            priority: -3,
            ..JobControl::default()
        },
        blocked: 2,
        waits_for: vec![4, 9],
        unmet: Some(4),
        after: vec![wire::record::Awaited {
            kind: DependencyKind::Any,
            job: 4,
            chunk: Some(2),
        }],
        graph: Some(5),
        ..JobRecord::new(sample::JOBS[0], 1, counts)
    };
    bodies.push(job.to_record());

    let hash = Hash([4; 32]);
    let entry = OutputEntry {
        name: b"a/b".to_vec(),
        kind: EntryKind::File,
        length: 7,
        hash,
        mode: 0o644,
        modified_ns: 1,
        target: Vec::new(),
        holes: vec![(1, 2)],
        contents: None,
        earlier: Some((wire::FileId([5; 16]), 9)),
        is_in_output_dir: true,
    };
    let stdout = Some(entry.hash);
    bodies.push(
        OutputIndex {
            outputs: vec![entry.clone(), entry],
            stdout,
        }
        .encode(),
    );

    bodies.push(log::encode_entry(
        WallTime(7),
        sample::requests().iter().map(|frame| &frame[..]),
    ));
    for ranges in [
        vec![(0, 70_000)],
        vec![(1, 3), (9, 1), (65_530, 20)],
        (0..5_000).map(|n| (2 * n, 1)).collect(),
    ] {
        let set: ChunkSet = ranges
            .into_iter()
            .map(|(first, count)| wire::ChunkRange::new(first, count))
            .collect();
        bodies.push(set.to_bytes());
    }
    bodies
}

#[test]
fn records_are_decoded_or_refused() {
    let samples = bodies();
    for_each_plan!(50_000, |plan: &mut Plan<'_>| {
        let mut bytes = plan.pick(&samples).clone();
        plan.damage(&mut bytes, &samples);
        // A compressed chunk set has up to 65,536 parts, and each may expand to 8 KiB.
        memory::bounded(space_for(&bytes) + 4 * wire::limit::MIB, || {
            decode_as_every_type(&bytes)
        });
    });
}

fn a_tree() -> Vec<u8> {
    let mut to = TreeWriter::new(5);
    let stored = to.add_stored(Hash([1; 32]), 100);
    to.open_directory(0);
    let directory = to.add_directory(b"directory", 6, 0o755);
    let file = to.add_file(b"file", 7, 0o755, 50);
    to.add_symlink(b"link", 8, b"directory/inner");
    to.close_directory(0);
    to.open_directory(directory);
    let inner = to.add_file(b"inner", 9, 0o644, 30);
    to.add_symlink(b"up", 8, b"../file");
    to.close_directory(directory);
    to.set_content(file, Hash([2; 32]), Some((stored, 0)));
    to.set_content(inner, Hash([3; 32]), Some((stored, 50)));
    to.finish()
}

#[test]
fn trees_are_decoded_or_refused() {
    let samples = [a_tree()];
    assert!(Tree::decode(&samples[0][..]).is_ok());
    for_each_plan!(100_000, |plan: &mut Plan<'_>| {
        let mut bytes = samples[0].clone();
        plan.damage(&mut bytes, &samples);
        memory::bounded(space_for(&bytes), || {
            let Ok(tree) = Tree::decode(&bytes[..]) else {
                return;
            };
            // Each entry can be reached from the root once, by its name.
            let mut left = vec![0];
            let mut seen = 0;
            while let Some(at) = left.pop() {
                seen += 1;
                let entry = &tree.entries()[at];
                match entry.kind() {
                    EntryKind::Directory => {
                        for child in tree.children(entry) {
                            let name = tree.name(&tree.entries()[child]);
                            assert_eq!(tree.find(entry, name), Some(child));
                            left.push(child);
                        }
                    }
                    EntryKind::File => {
                        if let Some((file, offset)) = entry.place() {
                            let length = tree.files()[file as usize].length.get();
                            assert!(
                                offset
                                    .checked_add(entry.length())
                                    .is_some_and(|end| end <= length)
                            );
                        }
                    }
                    // A symlink may lead anywhere.
                    EntryKind::Symlink => assert!(!tree.target(entry).is_empty()),
                }
            }
            assert_eq!(seen, tree.entries().len());
            tree.length();
        });
    });
}

#[test]
fn texts_are_parsed_or_refused() {
    let samples: Vec<Vec<u8>> = [
        "1-1000:2%50",
        "1,3,5-8",
        "0-9:3,1-9:3,2-9:3",
        "00112233-4455-6677-8899-aabbccddeeff",
        "out-{}-{#}-{{}}",
        "{zg.job}/{zg.entry}",
        "{file.dir}/{{file}}${{file.stem}}{file.name}",
    ]
    .map(|text| text.as_bytes().to_vec())
    .into();
    for_each_plan!(100_000, |plan: &mut Plan<'_>| {
        let mut bytes = plan.pick(&samples).clone();
        plan.damage(&mut bytes, &samples);
        let text = String::from_utf8_lossy(&bytes);
        if let Ok(array) = ArraySpec::parse(&text) {
            let count = array.count();
            assert!(count > 0 && count <= wire::limit::CHUNKS_MAX);
            for index in [0, (count / 2) as u32, (count - 1) as u32] {
                assert_eq!(array.index(array.number(index)), Some(index), "{text}");
            }
        }
        if let Ok(node) = text.parse::<NodeId>() {
            assert_eq!(node.to_string().parse(), Ok(node));
        }
        if let Some(bytes) = wire::parse_hex(&text) {
            assert_eq!(wire::hex(&bytes), text.to_lowercase());
        }
        let _ = ChunkState::from_number(plan.byte());
        let row = TableRow(vec![("file".into(), bytes.clone())]);
        let replace_text = bytes.get(..1);
        let values = ChunkValues {
            row: &row,
            replace: replace_text,
            placeholders: PlaceholderValues::default(),
        };
        let _ = (values.with_placeholders(&bytes), values.script(&bytes));
        let _ = replace(&bytes, &bytes[..bytes.len().min(2)], b"3");
    });
}
