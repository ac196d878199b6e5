//! Stores files, and checks that clients and jobs read the same content.

use std::io::Write;
use std::process::{Command, Stdio};

use client::{Connection, JobDraft};
use node::Clock;
use wire::job::Input;
use wire::{Duration, FileAddress, FileId};

use crate::history::{HistoryLine, print_line};
use crate::state::Client;

/// Half of the maximum file size.
const FILE_SIZE: u64 = 4 << 20;
/// Maximum number of stored files: the disks are small.
const FILES_MAX: usize = 400;
/// Time for which a file is pinned.
const PIN_SECONDS: u64 = 7 * 86_400;
/// Pause between two files.
const FILE_PAUSE: Duration = Duration::from_millis(200);
/// The program of a job that reads a file. It fails if the checksum differs from its argument.
const READING_PROGRAM: &str = "[ \"$(cksum <\"$ZG_INPUT_DIR/in\")\" = \"$0\" ]";

impl Client<'_> {
    /// Stores a file, reads one back, and sometimes submits a job that reads one.
    pub fn use_files(&mut self) {
        std::thread::sleep(FILE_PAUSE);
        let stored = self.shared.files.lock().expect("a client panicked").clone();
        if stored.len() < FILES_MAX {
            let number = self.random_below(u64::MAX);
            let content = content(number);
            let begun = self.shared.clock.now();
            // Like `zg file put`. Without a pin, an input of ended jobs makes space on a full disk.
            let pinned = self.connection.put_reader(&content[..]).and_then(|staged| {
                self.connection.pin_file(staged.file, PIN_SECONDS, None)?;
                Ok(staged)
            });
            match pinned {
                Ok(staged) => {
                    self.shared
                        .files
                        .lock()
                        .expect("a client panicked")
                        .push((staged.file, number));
                    print_line(&HistoryLine::Put {
                        begun,
                        ended: self.shared.clock.now(),
                        file: staged.file,
                    });
                }
                // The file was not acknowledged, so its loss is not an error.
                Err(why) => eprintln!("cannot store a file: {why}"),
            }
        }

        if stored.is_empty() {
            return;
        }
        let (file, number) = stored[self.random_below(stored.len() as u64) as usize];
        read_back(&mut self.connection, &self.shared.clock, file, number);
        if self.random_below(4) == 0 {
            let (file, number) = stored[self.random_below(stored.len() as u64) as usize];
            let content = content(number);
            let mut draft = JobDraft::new(vec![
                b"/bin/sh".to_vec(),
                b"-c".to_vec(),
                READING_PROGRAM.into(),
                checksum(&content).into_bytes(),
            ]);
            draft.spec.inputs.files = vec![Input {
                file_length: content.len() as u64,
                path: "in".into(),
                ..Input::default()
            }];
            draft.inputs = vec![file];
            self.submit_draft(&draft, 1);
        }
    }
}

/// Generates the content of a file from a number.
fn content(number: u64) -> Vec<u8> {
    let length = (FILE_SIZE * 2) >> (number % 16);
    let mut state = number | 1;
    let words = (0..length / 8).map(|_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    words.flatten().collect()
}

/// The output of POSIX `cksum`.
fn checksum(content: &[u8]) -> String {
    let mut cksum = Command::new("cksum")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("cksum starts");
    cksum
        .stdin
        .take()
        .expect("stdin is piped")
        .write_all(content)
        .expect("cksum reads its input");
    let output = cksum.wait_with_output().expect("cksum ends");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Reads a stored file, and records whether its content is right.
pub fn read_back(connection: &mut Connection, clock: &Clock, file: FileId, number: u64) {
    let begun = clock.now();
    let mut read = Vec::new();
    let what = match connection.read_to(FileAddress { file, piece: None }, &mut read) {
        Ok(_) if read == content(number) => "right".into(),
        Ok(length) => format!("{length} bytes with wrong content"),
        Err(why) => why.to_string().replace('\n', " "),
    };
    print_line(&HistoryLine::Get {
        begun,
        ended: clock.now(),
        file,
        what: &what,
    });
}
