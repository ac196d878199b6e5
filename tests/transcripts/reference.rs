//! Generates the pages in doc/reference, and checks that they are current. `cargo xtask reference`
//! writes them.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::process::Command;

use clap::Args;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::Value;
use wire::ErrorCode;

use crate::page::{ROOT, hold_equal};
use crate::zg::{Help, all_helps, stdout};

/// The paragraphs of a command's long help, grouped by their headings.
fn help_sections(help: &str) -> Vec<String> {
    let mut sections = vec![String::new()];
    for line in help.lines() {
        if line.ends_with(':') && line.starts_with(char::is_uppercase) && line.len() < 40 {
            sections.push(String::new());
        }
        let _ = writeln!(
            sections.last_mut().expect("there is one"),
            "{}",
            line.trim_end()
        );
    }
    sections
}

/// Appends the help of a command, without the sections in `shared`.
fn write_command(help: &Help, shared: &[String], to: &mut String) {
    let words = &help.words;
    let sections = help_sections(&help.text);
    let is_own = |section: &&String| words.is_empty() || !section.starts_with("Global options:");
    let (common, own): (Vec<&String>, Vec<&String>) = sections
        .iter()
        .filter(is_own)
        .partition(|it| shared.contains(*it));

    let level = "#".repeat(words.len().clamp(1, 2) + 1);
    let name = help.name();
    let _ = writeln!(
        to,
        "{level} {name}\n\n```\n{}\n```\n",
        own.into_iter().cloned().collect::<String>().trim()
    );
    if !common.is_empty() {
        to.push_str("It also takes the [job options](job-options.md).\n\n");
    }
}

#[test]
fn commands_and_job_options() {
    let of_run = help_sections(&stdout("run --help"));
    // All commands have the other two sections.
    let is_shared = |section: &String| {
        of_run.contains(section)
            && !section.starts_with("Global options:")
            && !section.starts_with("Options:")
    };
    let shared: Vec<String> = help_sections(&stdout("submit --help"))
        .into_iter()
        .filter(is_shared)
        .collect();
    let mut commands = String::new();
    for help in all_helps() {
        // The daily verbs are described once, as commands of `zg` itself.
        let is_repeated = matches!(&help.words[..], [noun, verb] if noun == "job" && crate::rules::DAILY.contains(&verb.as_str()));
        if !is_repeated {
            write_command(help, &shared, &mut commands);
        }
    }
    hold_equal("commands", "Commands", &commands);

    let mut options = String::from(
        "`zg submit` and `zg run` take these options. The `#ZG` lines of a script take those that \
         have a [field](#fields).\n\n",
    );
    for section in shared {
        let (heading, rest) = section.split_once(":\n").expect("it has a heading");
        let _ = writeln!(options, "## {heading}\n\n```\n{}\n```\n", rest.trim_end());
    }
    let request = client::JobRequest::augment_args(clap::Command::new("zg"));
    for name in request.get_arguments().filter_map(clap::Arg::get_long) {
        let is_listed = |line: &str| line.split([' ', '[']).any(|it| it == format!("--{name}"));
        let mut entries = options.lines().filter(|line| line.get(6..8) == Some("--"));
        assert!(entries.any(is_listed), "the page lacks --{name}");
    }

    options += "## Fields\n\nGraph files and the [REST API](rest-api.md) have the same options as fields.\n\n";
    options += &table_of::<client::JobRequest>(false);
    hold_equal("job-options", "Job options", &options);
}

/// A table of the fields of a struct. With `is_nested`, it also includes nested fields.
fn table_of<T: JsonSchema>(is_nested: bool) -> String {
    let settings = schemars::generate::SchemaSettings::default()
        .with(|settings| settings.inline_subschemas = true);
    let mut table = String::from("| name | default | meaning |\n|---|---|---|\n");
    write_fields(
        SchemaGenerator::new(settings)
            .into_root_schema_for::<T>()
            .as_value(),
        "",
        is_nested,
        &mut table,
    );
    table
}

fn write_fields(schema: &Value, prefix: &str, is_nested: bool, to: &mut String) {
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let meaning = field["description"]
            .as_str()
            .unwrap_or_else(|| panic!("{prefix}{name} has no comment"));
        let meaning = meaning
            .split("\n\n")
            .next()
            .unwrap_or_default()
            .replace('\n', " ")
            .replace('|', "\\|");
        let default = match &field["default"] {
            _ if schema["required"]
                .as_array()
                .is_some_and(|names| names.contains(&name.as_str().into())) =>
            {
                "required".into()
            }
            Value::Object(duration)
                if let Some(seconds) = duration.get("secs").and_then(Value::as_u64) =>
            {
                let milliseconds =
                    seconds * 1_000 + duration["nanos"].as_u64().expect("a duration") / 1_000_000;
                format!(
                    "`{}`",
                    if name.ends_with("_ms") {
                        milliseconds
                    } else {
                        seconds
                    }
                )
            }
            value if ["null", "[]", "{}", "\"\""].contains(&&*value.to_string()) => String::new(),
            value => format!("`{value}`"),
        };
        let _ = writeln!(to, "| `{prefix}{name}` | {default} | {meaning} |");
        if is_nested && field["properties"].get("secs").is_none() {
            write_fields(field, &format!("{prefix}{name}."), true, to);
            write_fields(&field["items"], &format!("{prefix}{name}[]."), true, to);
        }
    }
}

#[test]
fn settings() {
    let mut text = String::from(
        "Each process reads one TOML file, `settings.toml` in its directory. To change a setting, edit the file and restart \
         the\nprocess. Relative paths are relative to the file. Sizes are bytes; names that end in `_ms` are \
         milliseconds, and those\nthat end in `_s` are seconds. `a.b` is the key `b` of the table `[a]`, and `a[].b` that \
         of each `[[a]]`.\n",
    );
    let roles = [
        ("Master", table_of::<master::Config>(true)),
        (
            "Load balancer",
            table_of::<loadbalancer::config::Config>(true),
        ),
        ("Storage node", table_of::<storage::Config>(true)),
        ("Worker", table_of::<worker::Config>(true)),
        ("Gateway", table_of::<gateway::Config>(true)),
    ];
    for (role, table) in roles {
        let _ = write!(text, "\n## {role}\n\n{table}");
    }
    hold_equal("settings", "Settings", &text);
}

#[test]
fn error_codes() {
    let mut text = String::from(
        "With `--json`, `zg` prints an error as an object with a `code`, and the REST API answers with the same codes. \
         The\nledger has [codes of its own](../internals/ledger-rules.md). `zg run` exits with the exit code of its program.\n\n\
         | code | exit code of `zg` | HTTP status | meaning |\n|---|---|---|---|\n",
    );
    for code in ErrorCode::ALL {
        let _ = writeln!(
            text,
            "| `{code}` | {} | {} | {} |",
            code.exit_code(),
            code.http_status(),
            code.meaning()
        );
    }
    let removed = node::program::EXIT_CODE_REMOVED;
    let _ = writeln!(
        text,
        "\nA node that was removed from its cluster exits with {removed}, and is not restarted."
    );
    hold_equal("errors", "Error codes", &text);
}

#[test]
fn variables() {
    let mut text = String::new();
    for (heading, variables) in job::environment_variables::GROUPS {
        let _ = writeln!(text, "## {heading}\n\n| name | value |\n|---|---|");
        variables
            .iter()
            .for_each(|(name, meaning)| text += &format!("| `{name}` | {meaning} |\n"));
        text += "\n";
    }
    hold_equal("environment-variables", "Variables", &text);

    let sources = [
        "crates",
        "master",
        "loadbalancer",
        "storage",
        "worker",
        "wire",
        "python/src",
    ];
    let mut grep = Command::new("grep");
    grep.args([
        "-roE",
        "--include=*.rs",
        "--include=*.py",
        "--exclude-dir=tests",
        "--exclude-dir=xtask",
        "\"ZG_[A-Z_]+",
    ])
    .args(sources);
    let found = grep.current_dir(ROOT).output().expect("grep starts");
    assert!(found.status.success(), "{found:?}");

    let found = String::from_utf8_lossy(&found.stdout);
    let used: BTreeSet<&str> = found
        .lines()
        .filter(|line| !line.starts_with("crates/job/src/environment_variables.rs:"))
        .filter_map(|line| Some(line.split_once('"')?.1))
        .filter(|name| !name.contains("_TEST_"))
        .collect();
    let listed = job::environment_variables::GROUPS
        .iter()
        .flat_map(|(_, variables)| *variables);
    let listed = listed
        .map(|(name, _)| name.trim_end_matches("name"))
        .filter(|name| name.starts_with("ZG_"));
    assert_eq!(
        listed.collect::<BTreeSet<&str>>(),
        used,
        "crates/job/src/environment_variables.rs lists other variables than the code has"
    );
}
