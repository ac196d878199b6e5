//! Generates doc/internals/wire.md from the tables that the code itself uses, so that the document
//! cannot be out of date.

use std::fmt::Write;

use crate::{ErrorCode, HEADER_SIZE, KINDS, Role, StatusState, limit};

const HEAD: &str = include_str!("doc/head.md");
const BODIES: &str = include_str!("doc/bodies.md");

/// Returns the whole document.
pub fn markdown() -> String {
    let mut text = String::from(HEAD);
    let _ = writeln!(
        text,
        "## generic_message, {HEADER_SIZE} bytes\n\n| offset | bytes | field |\n|---|---|---|"
    );
    let _ = writeln!(
        text,
        "| 0 | 1 | message_type |\n| 1 | 16 | node_uuid: the sender |\n| 17 | 8 | header_length |\n"
    );
    kinds(&mut text);
    text.push_str(BODIES);
    queries(&mut text);
    numbers(&mut text);
    text
}

fn kinds(text: &mut String) {
    let _ = writeln!(
        text,
        "## Messages\n\n| number | name | first size | current size | sent by |\n|---|---|---|---|---|"
    );
    for row in KINDS {
        let all = [
            Role::Master,
            Role::LoadBalancer,
            Role::Worker,
            Role::Storage,
            Role::Gateway,
            Role::Client,
        ];
        let senders = row.kind.senders();
        let words = if senders.len() == all.len() {
            "all".into()
        } else {
            senders
                .iter()
                .map(|role| role.word())
                .collect::<Vec<_>>()
                .join(", ")
        };
        let _ = writeln!(
            text,
            "| {} | {} | {} | {} | {words} |",
            row.kind as u8, row.name, row.size_min, row.size
        );
    }

    for row in KINDS {
        let _ = writeln!(
            text,
            "\n### {} {}\n\n{}\n",
            row.kind as u8,
            row.name,
            row.doc.trim()
        );

        let _ = writeln!(
            text,
            "| offset | bytes | field | type | default | meaning |\n|---|---|---|---|---|---|"
        );
        for field in row.fields {
            let type_name = match field.type_name {
                "NodeId" | "JobId" | "FileId" | "StreamId" | "[u8; 16]" => "uuid",
                "BootNonce" => "u64",
                "bool" => "u8, 1 = true",
                "Bit16" => "u16, bit 0",
                "Bit32" => "u32, bit 0",
                "ClientKey" => "key",
                "Hash" => "hash",
                integer => integer,
            };
            let _ = writeln!(
                text,
                "| {} | {} | {} | {type_name} | {} | {} |",
                field.offset,
                field.size,
                field.name,
                default_text(field.default),
                field.doc.trim().replace(" / ", " ")
            );
        }

        let _ = writeln!(text, "\nBody: {}", row.body);
    }
    text.push('\n');
}

/// Replaces the name of a constant in a field's default with its value.
fn default_text(source: &str) -> &str {
    match source {
        "u64::MAX" => "2^64 - 1",
        "u32::MAX" => "2^32 - 1",
        "crate::limit::BLOCK_SIZE as u64" => "1048576",
        "crate::limit::OUTPUT_READ_SIZE_MAX as u32" => "65536",
        "crate::limit::REPLICAS_DEFAULT" => "2",
        other => other,
    }
}

fn queries(text: &mut String) {
    let _ = writeln!(
        text,
        "\n### Queries\n\n`wire/src/request/query.rs` defines them. Brackets stand for a page of such items.\n"
    );
    let _ = writeln!(text, "| number | query | answer |\n|---|---|---|");
    for (number, name, answer) in crate::query::QUERIES {
        let _ = writeln!(text, "| {number} | `{name}` | `{answer}` |");
    }
}

fn numbers(text: &mut String) {
    let _ = writeln!(
        text,
        "\n## Numbers\n\nNodes send only codes below 100.\n\n| code | word | HTTP | exit code | meaning |\n|---|---|---|---|---|"
    );
    for code in ErrorCode::ALL {
        let status = code.http_status();
        let exit = code.exit_code();
        let _ = writeln!(
            text,
            "| {} | {code} | {status} | {exit} | {} |",
            *code as u16,
            code.meaning()
        );
    }

    let states: Vec<String> = StatusState::ALL
        .iter()
        .map(|state| format!("{} {state}", *state as u8))
        .collect();
    let _ = writeln!(text, "\nworker_status.state: {}.", states.join(", "));

    let _ = writeln!(text, "\n| limit | value |\n|---|---|");
    for (name, value) in [
        ("frame", limit::FRAME_SIZE_MAX as u64),
        ("block: file content in one frame", limit::BLOCK_SIZE as u64),
        (
            "file sent whole in answer to a 41-byte file_request",
            limit::WHOLE_FILE_SIZE_MAX,
        ),
        ("chunks of a job", limit::CHUNKS_MAX),
        ("program in a request", limit::PROGRAM_SIZE_MAX as u64),
        ("inputs of a job", limit::INPUTS_MAX as u64),
        (
            "arguments and environment",
            limit::ARGUMENTS_SIZE_MAX as u64,
        ),
        ("whole submit_job", limit::SUBMIT_SIZE_MAX as u64),
    ] {
        let _ = writeln!(text, "| {name} | {value} |");
    }
}
