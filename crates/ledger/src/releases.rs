//! Checks that the ledger is encoded as in every release.
//!
//! Snapshots, journals and signed commands have no field names or numbers, so any change to a stored
//! type makes existing data unreadable, or misread. `tests/releases/VERSION/ledger.txt` has one line
//! for each fact that a reader relies on. Lines may be added, but none may change.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use borsh::BorshSchema;
use borsh::schema::{BorshSchemaContainer, Definition, Fields};

use crate::kind::ROLES;
use crate::record::JournalRecord;
use crate::{Kind, Ledger};

/// Describes `T` and all types that it contains.
fn type_lines<T: BorshSchema>() -> BTreeSet<String> {
    let schema = BorshSchemaContainer::for_type::<T>();

    let mut lines = BTreeSet::new();
    for (name, definition) in schema.definitions() {
        match definition {
            Definition::Struct { fields } => {
                lines.insert(format!("struct {name}: {}", field_list(fields)));
            }
            Definition::Enum { variants, .. } => {
                for (tag, variant, _) in variants {
                    lines.insert(format!("enum {name} {tag}: {variant}"));
                }
            }
            // Their names, such as `Vec<u8>`, determine their encoding.
            Definition::Primitive(_) | Definition::Sequence { .. } | Definition::Tuple { .. } => {}
        }
    }
    lines
}

fn field_list(fields: &Fields) -> String {
    let fields = match fields {
        Fields::NamedFields(named) => named
            .iter()
            .map(|(name, of_type)| format!("{name} {of_type}"))
            .collect(),
        Fields::UnnamedFields(types) => types.clone(),
        Fields::Empty => Vec::new(),
    };
    format!("{{{}}}", fields.join(", "))
}

/// Describes the arguments and results of all commands.
fn action_lines() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (bit, role) in ROLES.iter().enumerate() {
        lines.insert(format!("role {bit}: {role}"));
    }

    for (kind, name) in Kind::ALL {
        let action = format!("action {:#06x} {name}", kind as u16);
        let fields = kind.action();

        lines.insert(format!("{action} needs {}", kind.first_arguments()));
        for (position, (name, of_type)) in fields.arguments.iter().enumerate() {
            lines.insert(format!("{action} takes {position}: {name} {of_type:?}"));
        }
        for (position, (name, of_type)) in fields.returns.iter().enumerate() {
            lines.insert(format!("{action} returns {position}: {name} {of_type:?}"));
        }
    }
    lines
}

#[test]
fn the_encoding_of_every_release_is_unchanged() {
    let mut current = type_lines::<(Ledger, JournalRecord)>();
    current.extend(action_lines());

    if let Some(directory) = std::env::var_os("RECORD_RELEASE") {
        let text: String = current.iter().map(|line| format!("{line}\n")).collect();
        fs::write(Path::new(&directory).join("ledger.txt"), text).unwrap();
    }

    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/releases");
    for entry in fs::read_dir(releases).unwrap() {
        let directory = entry.unwrap().path();
        if !directory.is_dir() {
            continue;
        }

        let recorded = fs::read_to_string(directory.join("ledger.txt")).unwrap();
        let changed = Vec::from_iter(recorded.lines().filter(|line| !current.contains(*line)));
        assert!(
            changed.is_empty(),
            "data of {} would be misread. Undo the change, or write a converter as CONTRIBUTING.md \
             describes. These have changed: {changed:#?}",
            directory.display()
        );
    }
}
