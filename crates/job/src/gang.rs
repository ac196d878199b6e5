//! The names and texts that the members of a gang see.

/// The directory with the files of a member's agent, inside the slot's directory.
pub const AGENT_DIRECTORY: &str = "members";

/// Writes one count for each member as Slurm does: `2(x3),1`.
pub fn counts_text(counts: &[u32]) -> String {
    let mut parts = Vec::new();
    for same in counts.chunk_by(|a, b| a == b) {
        parts.push(match same {
            [only] => only.to_string(),
            _ => format!("{}(x{})", same[0], same.len()),
        });
    }
    parts.join(",")
}

/// Parses the output of `counts_text`. Returns `None` if the text has another form.
pub fn parse_counts(text: &str) -> Option<Vec<u32>> {
    let mut counts = Vec::new();
    for part in text.split(',') {
        let (count, times) = match part.split_once("(x") {
            Some((count, times)) => (count, times.strip_suffix(')')?.parse::<u8>().ok()?),
            None => (part, 1),
        };
        counts.extend(std::iter::repeat_n(
            count.parse::<u32>().ok()?,
            times.into(),
        ));
    }
    Some(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_the_form_of_slurm() {
        assert_eq!(counts_text(&[2, 2, 2, 1, 2]), "2(x3),1,2");
        assert_eq!(parse_counts("2(x3),1,2"), Some(vec![2, 2, 2, 1, 2]));
        assert_eq!(parse_counts("2(x3"), None);
        assert_eq!(parse_counts(""), None);
    }
}
