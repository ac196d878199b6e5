//! Prints doc/internals/wire.md, generated from the tables of this crate: `cargo xtask reference`
//! writes it to its place.

fn main() {
    print!("{}", wire::doc::markdown());
}
