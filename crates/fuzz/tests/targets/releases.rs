//! This version reads the messages of every release, as `tests/releases/VERSION/messages.json` has
//! recorded them.
//!
//! `cargo xtask release` sets `RECORD_RELEASE` to the folder that gets those of this version.

use std::fs;
use std::path::Path;

use fuzz::sample;
use master::core::entry::LogRequest;
use serde_json::{Value, json};
use wire::event::LogEvent;
use wire::query::AnyQuestion;
use wire::{KINDS, Kind, KindRow, Message, Reader, Record, hex, parse_hex};

/// Masters of different builds exchange these, so they cannot even grow.
const FROZEN: [Kind; 1] = [Kind::RaftMessage];

/// Streams have replaced these, which were never stored. Their numbers stay unused.
const RETIRED: [&str; 2] = ["session_request", "session_reply"];

fn layout(row: &KindRow) -> Value {
    let fields: Vec<String> = row
        .fields
        .iter()
        .map(|it| format!("{} {}+{}", it.name, it.offset, it.size))
        .collect();
    json!({ "number": row.kind as u8, "name": row.name, "size_min": row.size_min, "fields": fields })
}

/// The kind of a message, and what its body was read as.
fn reading(frame: &[u8]) -> Option<String> {
    let message = Message::decode(frame).ok()?;
    let body = match message {
        Message::Query(_, body) => {
            AnyQuestion::from_record(body).map_or("no query", |question| question.word())
        }
        Message::WatchBatch(batch, body) => {
            let from = &mut Reader::new(body);
            if (0..batch.num_events).all(|_| LogEvent::decode(from).is_ok()) {
                "events"
            } else {
                "no events"
            }
        }
        _ if LogRequest::decode(frame).is_ok() => "request",
        _ => "other",
    };
    Some(format!("{}: {body}", message.kind().name()))
}

#[test]
fn the_messages_of_all_releases_are_readable() {
    if let Some(folder) = std::env::var_os("RECORD_RELEASE") {
        let samples: Vec<Value> = sample::frames()
            .iter()
            .map(|frame| json!([reading(frame), hex(frame)]))
            .collect();
        let recorded =
            json!({ "layouts": KINDS.iter().map(layout).collect::<Vec<_>>(), "samples": samples });
        fs::write(
            Path::new(&folder).join("messages.json"),
            format!("{recorded:#}\n"),
        )
        .expect("written");
    }
    let releases = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/releases"))
        .expect("listed");
    for folder in releases
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
    {
        let recorded: Value =
            serde_json::from_slice(&fs::read(folder.join("messages.json")).expect("read"))
                .expect("JSON");
        for old in recorded["layouts"].as_array().expect("a list") {
            let row = KINDS.iter().find(|row| old["number"] == row.kind as u8);
            if RETIRED.iter().any(|name| old["name"] == *name) {
                assert!(row.is_none(), "{folder:?}: the number of {old} is used");
                continue;
            }

            let row = row.unwrap_or_else(|| panic!("{folder:?}: {old} is missing"));
            let mut new = layout(row);
            if !FROZEN.contains(&row.kind) {
                new["fields"]
                    .as_array_mut()
                    .expect("a list")
                    .truncate(old["fields"].as_array().expect("a list").len());
            }
            assert_eq!(new, *old, "{folder:?}: fields may only be appended");
        }
        for sample in recorded["samples"].as_array().expect("a list") {
            let frame = parse_hex(sample[1].as_str().expect("text")).expect("hex");
            let read_as = sample[0].as_str().unwrap_or_default();
            if !RETIRED.iter().any(|name| read_as.starts_with(name)) {
                assert_eq!(json!(reading(&frame)), sample[0], "{folder:?}: {sample}");
            }
        }
    }
}
