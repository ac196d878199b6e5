//! Reads the JUnit files of nextest and pytest.

use roxmltree::{Document, Node};

use crate::Result;

/// The Rust tests that start a cluster. All cases of pytest do.
pub(super) const END_TO_END_BINARY: &str = "zg::cluster";

/// Prefix of the line that a Rust test prints if it skips itself.
const SKIPPED: &str = "SKIPPED: ";
/// Prefix of the message of a test that timed out without seeing a wrong result.
const TIMED_OUT: &str = "TIMED OUT: ";

/// One run of one test.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Case {
    /// The name by which its runner selects it.
    pub name: String,
    pub is_end_to_end: bool,
    pub seconds: f64,
    pub outcome: Outcome,
}

impl Case {
    pub(super) fn has_passed(&self) -> bool {
        matches!(self.outcome, Outcome::Passed | Outcome::Flaky { .. })
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.outcome, Outcome::Failed | Outcome::TimedOut { .. })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Passed,
    Skipped {
        reason: String,
    },
    TimedOut {
        message: String,
    },
    Failed,
    /// The test timed out, and then passed on a retry.
    Flaky {
        first_failure: String,
    },
}

/// Reads each `<testcase>` with `read_case`, which is `nextest_case` or `pytest_case`.
pub(super) fn parse(xml: &str, read_case: fn(Node<'_, '_>) -> Case) -> Result<Vec<Case>> {
    let document =
        Document::parse(xml).map_err(|error| format!("cannot parse the JUnit file: {error}"))?;
    let cases = document
        .descendants()
        .filter(|node| node.has_tag_name("testcase"));
    Ok(cases.map(read_case).collect())
}

pub(super) fn nextest_case(case: Node<'_, '_>) -> Case {
    let stderr = child(case, "system-err").and_then(|node| node.text());
    let stderr = stderr.unwrap_or_default();

    let outcome = if let Some(failure) = failures(case).next() {
        // The first panic decides, because the cleanup after a wrong result may time out.
        let mut from_panic = stderr
            .lines()
            .skip_while(|line| !line.contains(" panicked at "));
        match from_panic.nth(1) {
            Some(message) if message.starts_with(TIMED_OUT) => Outcome::TimedOut {
                message: message.to_owned(),
            },
            None if attribute(failure, "type") == "test timeout" => Outcome::TimedOut {
                message: "nextest has ended it at its time limit".to_owned(),
            },
            Some(_) | None => Outcome::Failed,
        }
    } else if let Some(reason) = stderr.lines().find_map(|line| line.strip_prefix(SKIPPED)) {
        Outcome::Skipped {
            reason: reason.to_owned(),
        }
    } else {
        Outcome::Passed
    };

    Case {
        name: attribute(case, "name").to_owned(),
        is_end_to_end: attribute(case, "classname") == END_TO_END_BINARY,
        seconds: attribute(case, "time").parse().unwrap_or_default(),
        outcome,
    }
}

pub(super) fn pytest_case(case: Node<'_, '_>) -> Case {
    // The setup, the test and the teardown may each fail.
    let messages: Vec<&str> = failures(case).map(|it| attribute(it, "message")).collect();
    let mut first_lines = messages
        .iter()
        .map(|it| it.lines().next().unwrap_or_default());

    let outcome = if !first_lines.all(|line| line.contains(TIMED_OUT)) {
        Outcome::Failed
    } else if !messages.is_empty() {
        Outcome::TimedOut {
            message: messages.join("\n"),
        }
    } else if let Some(skipped) = child(case, "skipped") {
        Outcome::Skipped {
            reason: attribute(skipped, "message").to_owned(),
        }
    } else {
        Outcome::Passed
    };

    // tests/conftest.py records this property. A file that cannot be imported has none.
    let id = case
        .descendants()
        .find(|node| attribute(*node, "name") == "nodeid");
    let name = id.map_or(attribute(case, "name"), |id| attribute(id, "value"));
    Case {
        name: name.to_owned(),
        is_end_to_end: true,
        seconds: attribute(case, "time").parse().unwrap_or_default(),
        outcome,
    }
}

fn failures<'a>(case: Node<'a, 'a>) -> impl Iterator<Item = Node<'a, 'a>> {
    case.children()
        .filter(|node| node.has_tag_name("failure") || node.has_tag_name("error"))
}

fn child<'a>(node: Node<'a, 'a>, tag: &str) -> Option<Node<'a, 'a>> {
    node.children().find(|child| child.has_tag_name(tag))
}

fn attribute<'a>(node: Node<'a, 'a>, name: &str) -> &'a str {
    node.attribute(name).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(read_case: fn(Node<'_, '_>) -> Case, content: &str) -> Outcome {
        let xml = format!("<testcase>{content}</testcase>");
        parse(&xml, read_case).unwrap().remove(0).outcome
    }

    fn after_panics(messages: [&str; 2]) -> Outcome {
        let stderr = messages.map(|it| format!("thread 'a' (7) panicked at a.rs:1:1:\n{it}\n"));
        let content = format!("<failure/><system-err>{}</system-err>", stderr.concat());
        outcome(nextest_case, &content)
    }

    #[test]
    fn the_first_panic_of_a_rust_test_decides() {
        let message = "TIMED OUT: it ends".to_owned();
        assert_eq!(after_panics(["wrong output", &message]), Outcome::Failed);
        assert_eq!(
            after_panics([&message, "a thread has failed"]),
            Outcome::TimedOut { message }
        );
    }

    #[test]
    fn a_skip_does_not_hide_a_failure() {
        let skip = "<system-err>SKIPPED: needs root\n</system-err>";
        let reason = "needs root".to_owned();
        assert_eq!(outcome(nextest_case, skip), Outcome::Skipped { reason });
        assert_eq!(
            outcome(nextest_case, &format!("<failure/>{skip}")),
            Outcome::Failed
        );
    }

    #[test]
    fn a_timeout_in_the_teardown_does_not_hide_wrong_output() {
        let timeout = r#"<error message="Failed: TIMED OUT: no job is left"/>"#;
        assert!(matches!(
            outcome(pytest_case, timeout),
            Outcome::TimedOut { .. }
        ));

        let both = format!(r#"<failure message="assert 1 == 2"/>{timeout}"#);
        assert_eq!(outcome(pytest_case, &both), Outcome::Failed);
    }
}
