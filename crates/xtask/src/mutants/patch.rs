//! Adds the known bugs to source code in memory.

use super::table::{Edit, MUTANTS};
use crate::Result;
use crate::sources::{self, Sources};

/// Applies all edits. The error lists each that no longer applies.
pub(super) fn add_bugs(sources: &mut Sources) -> Result {
    let mut errors = String::new();
    for (number, mutant) in (1..).zip(MUTANTS) {
        for edit in mutant.edits {
            if let Err(error) = apply(edit, number, sources) {
                errors += &format!("bug {number} ({}): {error}\n", mutant.bug);
            }
        }
    }

    if errors.is_empty() {
        Ok(())
    } else {
        Err(errors + "Update crates/xtask/src/mutants/table.rs")
    }
}

fn apply(edit: &Edit, number: usize, sources: &mut Sources) -> Result {
    let is_active = format!("std::env::var(\"BUG\").is_ok_and(|bug| bug == \"{number}\")");
    let replacement = edit
        .replacement
        .replace("BUG", &is_active)
        .replace("CODE", edit.code);
    sources::replace(sources, edit.directory, edit.code, &replacement)
}
