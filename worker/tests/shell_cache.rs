//! A cache that is too small for all inputs.

use std::fs;

use crate::site::mounted::{MIB, Mounted, bytes, stored};
use wire::Cause;

#[test]
fn an_open_file_is_not_evicted_from_a_full_cache() {
    xtask::needs!(Root, Fuse);
    let mut mounted = Mounted::new();
    let content = bytes(3 * MIB);
    let undeclared = mounted.input(&content, b"u");
    let pressing = [mounted.input(&bytes(4 * MIB), b"f")];
    let more = [mounted.input(&bytes(5 * MIB), b"f")];
    let _running = mounted
        .site
        .start_in_cluster_with("cache_size_max = 6291456");
    let (path, go) = (stored(&mounted, &undeclared), mounted.site.path("go"));
    let by_id = mounted
        .dir()
        .join("fs/by-id")
        .join(undeclared.0.to_string());
    let script = format!(
        "exec 3<'{}'; echo open; until [ -e '{}' ]; do sleep 0.05; done; cmp - '{}' <&3",
        by_id.display(),
        go.display(),
        mounted.site.path("content").display()
    );
    fs::write(mounted.site.path("content"), &content).expect("written");
    let job = mounted.begin(&[], &script, "said");
    assert_eq!(
        mounted.run(&pressing, "wc -c <\"$ZG_INPUT_DIR/f\"").0,
        Cause::None
    );
    assert!(path.exists(), "a program has it open");
    // The file cannot be fetched again.
    mounted.site.is_storage_silent = true;
    fs::write(go, "").expect("written");
    mounted.site.until("the program ends", |site| {
        site.results.contains_key(&(job, 0))
    });
    assert_eq!(mounted.site.results[&(job, 0)].cause, Cause::None);
    mounted.site.is_storage_silent = false;
    assert_eq!(
        mounted.run(&more, "wc -c <\"$ZG_INPUT_DIR/f\"").0,
        Cause::None
    );
    assert!(!path.exists(), "no program has it open");
}
