//! Checks that doc/internals/wire.md is up to date.

#[test]
fn the_document_matches_the_tables() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../doc/internals/wire.md");
    let written = std::fs::read_to_string(path).expect("doc/internals/wire.md is there");
    assert!(
        written == wire::doc::markdown(),
        "doc/internals/wire.md is out of date; run: cargo xtask reference"
    );
}
