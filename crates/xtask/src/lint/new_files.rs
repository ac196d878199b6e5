//! Checks Python source files with mypy, and JavaScript files with ESLint and TypeScript.
//!
//! The files in `exempt.txt` are older than these checks. Python tests need no annotations.

use serde_json::json;

use crate::setup::{self, JAVASCRIPT_TOOLS, MYPY};
use crate::{Result, command, line_of, root, run, tidy, write};

const EXEMPT: &str = include_str!("exempt.txt");

pub(super) fn mypy() -> Result {
    let mypy = MYPY.python()?;
    let with_packages = setup::PYTEST_FOR_CI.python()?;

    // Programs in different directories have modules of the same name, so each needs its own run.
    let files = checked_files(".py")?;
    let mut failed = Vec::new();
    for file in files.iter().filter(|file| !is_test(file)) {
        let arguments = ["-m", "mypy", "--python-executable", &with_packages, file];
        if run(&mypy, &arguments).is_err() {
            failed.push(file.as_str());
        }
    }

    if failed.is_empty() {
        Ok(())
    } else {
        Err(format!("mypy has found errors in {}", failed.join(", ")))
    }
}

pub(super) fn eslint() -> Result {
    let tools = JAVASCRIPT_TOOLS.directory()?;
    let config = format!("{tools}/eslint.config.js");
    let files = checked_files(".js")?;

    let mut arguments = vec!["--max-warnings=0", "--config", &config];
    arguments.extend(files.iter().map(String::as_str));
    run(&format!("{tools}/node_modules/.bin/eslint"), &arguments)
}

pub(super) fn tsc() -> Result {
    let tools = JAVASCRIPT_TOOLS.directory()?;
    let files = checked_files(".js")?;

    let project = format!("{tools}/tsconfig.json");
    let settings = json!({
        "files": Vec::from_iter(files.iter().map(|file| root().join(file))),
        "compilerOptions": {
            "checkJs": true,
            "strict": true,
            "noEmit": true,
            "skipLibCheck": true,
            "target": "es2023",
            "module": "preserve",
            "types": [],
            "paths": { "*": ["./node_modules/*"] },
        },
    });
    write(&project, settings.to_string())?;

    let program = format!("{tools}/node_modules/.bin/tsc");
    let mut tsc = command(&program, &["--pretty", "false", "--project", &project]);
    let line = line_of(&tsc);
    eprintln!("+ {line}");
    let ended = tsc
        .output()
        .map_err(|error| format!("cannot start `{line}`: {error}"))?;

    let printed = String::from_utf8_lossy(&ended.stdout);
    if !ended.status.success() && printed.is_empty() {
        return Err(String::from_utf8_lossy(&ended.stderr).into_owned());
    }
    let errors = without_exempt_files(&printed);
    if errors.is_empty() {
        Ok(())
    } else {
        Err(errors)
    }
}

/// Drops the errors in exempt files, which tsc checks too if a new file imports them.
fn without_exempt_files(printed: &str) -> String {
    let mut kept = String::new();
    let mut is_dropped = false;
    for line in printed.split_inclusive('\n') {
        // An error begins with `PATH(LINE,COLUMN)`, and its further lines are indented.
        if !line.starts_with(' ') {
            is_dropped = line.split('(').next().is_some_and(is_exempt);
        }
        if !is_dropped {
            kept += line;
        }
    }
    kept
}

fn checked_files(extension: &str) -> Result<Vec<String>> {
    let mut paths = Vec::new();
    tidy::list(root(), "", &mut paths)?;
    paths.retain(|path| path.ends_with(extension) && !is_exempt(path));
    Ok(paths)
}

fn is_exempt(path: &str) -> bool {
    EXEMPT.lines().any(|exempt| exempt == path)
}

fn is_test(path: &str) -> bool {
    path.split('/').any(|name| name == "tests")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_file_leaves_no_exemption_behind() {
        for path in EXEMPT.lines().filter(|line| !line.starts_with('#')) {
            assert!(root().join(path).exists(), "remove {path} from exempt.txt");
        }
    }

    #[test]
    fn only_errors_in_exempt_files_are_dropped() {
        let old = EXEMPT.lines().last().unwrap();
        let in_old = format!("{old}(1,2): error TS7006: no type\n  because of this\n");
        let in_new = "new.js(3,4): error TS2322: wrong type\n  because of that\n";
        let general = "error TS5023: unknown option\n";

        let kept = without_exempt_files(&[&in_old, in_new, &in_old, general].concat());

        assert_eq!(kept, [in_new, general].concat());
    }
}
