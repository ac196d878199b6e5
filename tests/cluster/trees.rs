//! Directories are stored, read by ordinary programs in jobs, and restored unchanged.

use std::fmt::Write;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use crate::support::Dev;

/// Creates a directory with every kind of entry that a stored tree supports, all with an old
/// modification time.
fn make(root: &Path) {
    fs::create_dir_all(root.join("sub/empty")).expect("made");
    fs::write(root.join("häuser und\n'wege'"), "names\n").expect("written");
    fs::write(root.join("sub/run"), "#!/bin/sh\necho ran \"$1\"\n").expect("written");
    fs::set_permissions(root.join("sub/run"), Permissions::from_mode(0o755)).expect("ours");
    fs::write(root.join("nothing"), "").expect("written");
    fs::write(root.join("sub/large"), vec![b'x'; 3_000_000]).expect("written");
    for number in 0..50 {
        fs::write(root.join(format!("sub/{number}")), format!("{number}\n")).expect("written");
    }
    symlink("../nothing", root.join("sub/link")).expect("linked");
    symlink("missing", root.join("dangling")).expect("linked");
    let mut touch = Command::new("find");
    touch.arg(root).args([
        "-exec",
        "touch",
        "-h",
        "-d",
        "2001-02-03 04:05:06Z",
        "{}",
        "+",
    ]);
    assert!(touch.status().expect("find starts").success());
}

/// Lists every path below `root`, with the attributes that a stored tree keeps.
fn look(root: &Path) -> Vec<String> {
    let mut seen = Vec::new();
    let mut waiting = vec![root.to_owned()];
    while let Some(directory) = waiting.pop() {
        for entry in fs::read_dir(directory).expect("it is there") {
            let path = entry.expect("it is there").path();
            let metadata = path.symlink_metadata().expect("it is there");
            let name = path.strip_prefix(root).expect("it lies in it").to_owned();
            let what = if metadata.is_symlink() {
                format!("-> {:?}", fs::read_link(&path).expect("a link"))
            } else if metadata.is_dir() {
                waiting.push(path);
                "directory".into()
            } else {
                format!(
                    "{} {}",
                    content::hash_bytes(&fs::read(&path).expect("it is there")),
                    metadata.mode() & 0o100
                )
            };
            seen.push(format!("{name:?} {what} {}", metadata.mtime()));
        }
    }
    seen.sort();
    seen
}

#[test]
fn a_stored_directory_is_restored_unchanged_and_jobs_read_it() {
    rootless!(UserNamespaces);
    let dev = Dev::start(1);
    let source = dev.directory().join("data set");
    make(&source);
    let put = dev.json(&["file", "put", "data set"]);
    let tree = put["file"]["id"].as_str().expect("an id").to_owned();
    assert_eq!(put["file"]["tree"]["files"], 54);
    assert_eq!(
        put["file"]["tree"]["stored_files"], 2,
        "one pack and one large file"
    );
    assert_eq!(
        dev.json(&["file", "put", "data set"]),
        put,
        "storing it again gives the same tree"
    );
    let stat = dev.json(&["file", "stat", &tree]);
    assert_eq!(
        (&stat["file"]["class"], &stat["file"]["tree"]),
        (&"tree".into(), &put["file"]["tree"])
    );

    dev.zg(&["file", "get", &tree, "got"]).expect_success();
    assert_eq!(look(&dev.directory().join("got")), look(&source));
    dev.zg(&["file", "get", &tree, "got"])
        .expect_error(2, &["got already exists"]);

    // Pass the directory once by its local path and once by the id of the stored tree.
    let script =
        "cd \"$ZG_INPUT_DIR/$1\" && pwd | grep -q '/d$' && sub/run here && cat sub/link sub/49 && stat -c %Y sub/49
        && cat 'häuser und\n'\\''wege'\\''' && find . | wc -l && ! touch new 2>/dev/null || test -w /";
    let script = script.replace("\n        ", " ");
    for input in ["data set:d", &format!("{tree}:d")] {
        let ran = dev
            .zg(&[
                "run", "--input", input, "--", "sh", "-c", &script, "sh", "d",
            ])
            .expect_success();
        assert_eq!(
            ran.text(),
            "ran here\n49\n981173106\nnames\n60\n",
            "{}",
            ran.stderr
        );
    }

    let default = dev
        .zg(&[
            "run",
            "--no-input",
            "--input",
            "data set",
            "--",
            "sh",
            "-c",
            "ls \"$ZG_INPUT_DIR\"",
        ])
        .expect_success();
    assert_eq!(default.text(), "data set\n");
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "soak"]
    fn grep_and_python_read_a_directory_of_a_thousand_files() {
        as_root!(Program("/usr/bin/python3"));
        let dev = Dev::start(1);

        const MODULES: usize = 1000;
        let tree = dev.directory().join("tree");
        let mut main = String::from("import sys\nsys.path.insert(0, sys.argv[1])\nsum = 0\n");
        for number in 0..MODULES {
            let package = tree.join(format!("p{}", number % 20));
            if number < 20 {
                fs::create_dir_all(&package).expect("made");
                fs::write(package.join("__init__.py"), "").expect("written");
            }
            fs::write(
                package.join(format!("m{number}.py")),
                format!("value = {number}\n"),
            )
            .expect("written");
            writeln!(
                main,
                "import p{}.m{number} as m\nsum += m.value",
                number % 20
            )
            .expect("a string");
        }
        fs::write(tree.join("main.py"), main + "print(sum)\n").expect("written");

        let script =
        "cd \"$ZG_INPUT_DIR/tree\" && grep -rh '^value = .*7$' . | wc -l && find . -type f | wc -l
        /usr/bin/python3 main.py .";
        let output = dev
            .zg(&["run", "--input", "tree", "--", "sh", "-c", script])
            .expect_success();
        assert_eq!(
            output.text(),
            format!(
                "{}\n{}\n{}\n",
                MODULES / 10,
                MODULES + 21,
                MODULES * (MODULES - 1) / 2
            )
        );
    }
}
