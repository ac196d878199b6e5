//! Checks that this version can read the messages of every release, as recorded in
//! `tests/releases/VERSION/messages.json`, and a fresh recording of its own messages.
//!
//! `cargo xtask release` sets `RECORD_RELEASE` to the directory in which to record the messages of
//! this version.

use std::fs;
use std::path::Path;

use fuzz::sample;
use master::core::entry::LogRequest;
use serde_json::{Value, json};
use wire::event::LogEvent;
use wire::query::AnyQuery;
use wire::{KINDS, Kind, KindRow, Message, Reader, Record, hex, parse_hex};

/// Masters of different builds exchange these kinds, so not even new fields may be added.
const FROZEN: [Kind; 1] = [Kind::RaftMessage];

fn layout(row: &KindRow) -> Value {
    let fields: Vec<String> = row
        .fields
        .iter()
        .map(|it| format!("{} {}+{}", it.name, it.offset, it.size))
        .collect();
    json!({ "number": row.kind as u8, "name": row.name, "size_min": row.size_min, "fields": fields })
}

/// Returns the kind of a message, and a description of its decoded body.
fn reading(frame: &[u8]) -> Option<String> {
    let message = Message::decode(frame).ok()?;
    let body = match message {
        Message::Query(_, body) => {
            AnyQuery::from_record(body).map_or("no query", |query| query.word())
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

/// Returns the content of `messages.json` for this version.
fn record() -> Value {
    let layouts: Vec<Value> = KINDS.iter().map(layout).collect();
    let samples: Vec<Value> = sample::frames()
        .iter()
        .map(|frame| json!([reading(frame), hex(frame)]))
        .collect();
    json!({ "layouts": layouts, "samples": samples })
}

fn check(recorded: &Value) {
    for old in recorded["layouts"].as_array().expect("a list") {
        let row = KINDS.iter().find(|row| old["number"] == row.kind as u8);
        let row = row.unwrap_or_else(|| panic!("{old} is missing"));

        let mut new = layout(row);
        if !FROZEN.contains(&row.kind) {
            new["fields"]
                .as_array_mut()
                .expect("a list")
                .truncate(old["fields"].as_array().expect("a list").len());
        }
        assert_eq!(new, *old, "fields may only be appended");
    }

    for sample in recorded["samples"].as_array().expect("a list") {
        let frame = parse_hex(sample[1].as_str().expect("text")).expect("hex");
        assert_eq!(json!(reading(&frame)), sample[0], "{sample} is misread");
    }
}

#[test]
fn the_messages_of_all_releases_are_readable() {
    let fresh = record();
    check(&fresh);
    if let Some(directory) = std::env::var_os("RECORD_RELEASE") {
        let path = Path::new(&directory).join("messages.json");
        fs::write(path, format!("{fresh:#}\n")).expect("written");
    }

    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/releases");
    for entry in fs::read_dir(releases).expect("listed") {
        let directory = entry.expect("listed").path();
        if directory.is_dir() {
            eprintln!("checking {}", directory.display());
            let text = fs::read(directory.join("messages.json")).expect("read");
            check(&serde_json::from_slice(&text).expect("JSON"));
        }
    }
}

#[test]
#[should_panic(expected = "fields may only be appended")]
fn a_removed_field_is_detected() {
    let mut recorded = record();
    let fields = recorded["layouts"][0]["fields"].as_array_mut();
    fields.expect("a list").push(json!("removed 999+1"));
    check(&recorded);
}

#[test]
#[should_panic(expected = "is misread")]
fn an_unreadable_message_is_detected() {
    let mut recorded = record();
    recorded["samples"][0][1] = json!("00");
    check(&recorded);
}
