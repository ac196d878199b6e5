//! `cargo xtask manual`: builds the manual with mdBook, in `target/manual`.
//!
//! The pages link to files all over the repository, so that they read well as plain files. mdBook
//! has one source directory, and therefore gets a copy of the repository's files.

use crate::{Result, output, read, run, shell, target, write};

const BOOK: &str = r#"[book]
title = "Ziggurat"
src = "source"

[build]
build-dir = "../manual"
create-missing = false
# One of them renames README.md, which breaks the links to it.
use-default-preprocessors = false

[output.html]
no-section-label = true
additional-css = ["manual.css"]
"#;

/// Makes room for the 100 columns of a transcript, and wraps longer lines as a terminal would.
const STYLE: &str = "\
:root { --content-max-width: 880px; }
pre > code.language-console { white-space: pre-wrap; }
p code { white-space: nowrap; }
";

pub(crate) fn manual() -> Result {
    if output("mdbook", &["--version"]).is_err() {
        run("cargo", &["install", "mdbook", "--locked"])?;
    }
    let work = target()?.join("manual-work");
    let copy = r#"rm -rf "$1"; mkdir -p "$1/source"; git ls-files -z -- ':!*.rs' | xargs -0 cp --parents -t "$1/source""#;
    shell(copy, &[&work.to_string_lossy()])?;
    write(work.join("book.toml"), BOOK)?;
    write(work.join("manual.css"), STYLE)?;
    // An empty link is a heading without a page.
    let summary = read("doc/SUMMARY.md")?
        .replace("](", "](doc/")
        .replace("doc/../", "")
        .replace("(doc/)", "()");
    write(work.join("source/SUMMARY.md"), summary)?;
    run("mdbook", &["build", &work.to_string_lossy()])?;
    // mdBook copies the first page to this path, but that page's links are relative to doc/.
    let start = target()?.join("manual/index.html");
    write(
        &start,
        "<!doctype html><meta http-equiv=\"refresh\" content=\"0; url=doc/index.html\">\n",
    )?;
    println!("{}", start.display());
    Ok(())
}
