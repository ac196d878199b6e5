//! The body of `read_output` for a session: a command that a user runs beside the program of a chunk.

use crate::{DecodeError, Reader, Writer};

/// The command of a session.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SessionCommand {
    /// Type of the client's terminal, as in the variable `TERM`.
    pub terminal: Vec<u8>,
    /// The program and its arguments.
    pub words: Vec<Vec<u8>>,
}

impl SessionCommand {
    /// Builds the body from the command and `input`.
    pub fn encode(&self, input: &[u8]) -> Vec<u8> {
        let mut to = Writer::new();
        to.string(&self.terminal).varint(self.words.len() as u64);
        for word in &self.words {
            to.string(word);
        }
        to.raw(input);
        to.bytes
    }

    /// Returns the command and the input.
    pub fn decode(body: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let mut from = Reader::new(body);
        let terminal = from.string()?.to_vec();
        let words = (0..from.varint()?).map(|_| Ok(from.string()?.to_vec())).collect::<Result<_, DecodeError>>()?;
        Ok((Self { terminal, words }, from.rest()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_has_the_command_and_the_input() {
        let command = SessionCommand { terminal: b"xterm".to_vec(), words: vec![b"ls".to_vec(), b"".to_vec()] };
        let body = command.encode(b"in\0put");
        assert_eq!(SessionCommand::decode(&body), Ok((command, &b"in\0put"[..])));
        assert!((0..9).all(|length| SessionCommand::decode(&body[..length]).is_err()));
    }
}
