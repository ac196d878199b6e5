//! Uploads one file to one receiver, as a state machine without I/O.
//!
//! An upload begins, sends blocks while it has credit, and commits. After any loss it begins again
//! under the same upload number: the grant reports how many bytes the receiver has. Committing a
//! stored file again succeeds, so if a receipt is lost, only the commit has to be repeated.
//!
//! A small file comes with its first `put_begin`. The receiver then answers with the receipts, or
//! else with a grant.

use node::{Endpoint, Frames};
use wire::limit::{ATTACHED_SIZE_MAX, BLOCK_SIZE};
use wire::record::Receipt;
use wire::{
    Duration, ErrorCode, FileClass, FixedPart, Hash, Instant, Kind, NodeId, PeerId, PutBegin,
    PutBlock, PutCommit, Reader, ToClient,
};

use crate::compression::compress;

mod error;
mod source;

pub use error::PutError;
pub use source::{Source, SourcePart, temporary_file};

/// Maximum number of blocks in flight, whatever credit the receiver grants: each one takes memory
/// here.
const CREDIT_MAX: u32 = 64;

/// Time without a response after which the upload begins again, or the commit is repeated.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a busy receiver is asked again.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// The file to upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PutContent {
    pub hash: Hash,
    /// Length of the file in bytes.
    pub length: u64,
    pub class: FileClass,
    /// If true and the receiver already has the file, it verifies its replica first.
    pub is_checked: bool,
    /// True for replication between storage nodes. The receiver does not replicate the file
    /// further.
    pub is_replica: bool,
}

/// An action for the caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutAction {
    /// Send `frame`.
    Send { frame: Vec<u8> },
    /// Send `frame` with `length` bytes of the file from `offset` as its payload.
    SendBlock {
        frame: Vec<u8>,
        offset: u64,
        length: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PutState {
    /// `put_begin` has not been answered.
    Beginning,
    Sending,
    /// `put_commit` has not been answered.
    Committing,
    Done,
}

/// One upload.
#[derive(Debug)]
pub struct Put {
    sender: NodeId,
    upload: u64,
    content: PutContent,
    state: PutState,
    /// Number of bytes that the receiver has, from the start of the file.
    held: u64,
    /// End of the bytes sent since the last grant.
    sent: u64,
    /// Maximum number of blocks in flight.
    credit: u64,
    /// When a pause ends or a message has to be repeated.
    deadline: Option<Instant>,
    /// When the receiver last made progress.
    progressed_at: Option<Instant>,
    /// True if blocks were resent after a timeout.
    is_repeating: bool,
    /// True once `put_begin` was sent.
    has_begun: bool,
    /// True if the commit failed once with `HashMismatch` and the upload started over.
    is_restarted: bool,
    /// True once the receiver has responded, which implies that it verified its replica if
    /// `is_checked` is set.
    has_response: bool,
    /// True if the receiver accepts compressed blocks, according to its last grant.
    accepts_compressed: bool,
    receipts: Vec<Receipt>,
}

impl Put {
    /// Creates upload number `upload` for `content`. Its messages carry the node id `sender`.
    pub fn new(sender: NodeId, upload: u64, content: PutContent) -> Self {
        Self {
            sender,
            upload,
            content,
            state: PutState::Beginning,
            held: 0,
            sent: 0,
            credit: 0,
            deadline: None,
            progressed_at: None,
            is_repeating: false,
            has_begun: false,
            is_restarted: false,
            has_response: false,
            accepts_compressed: false,
            receipts: Vec::new(),
        }
    }

    /// Returns the receipts, once the file is stored.
    pub fn receipts(&self) -> Option<&[Receipt]> {
        match self.state {
            PutState::Done => Some(&self.receipts),
            PutState::Beginning | PutState::Sending | PutState::Committing => None,
        }
    }

    /// Returns the number of bytes that the receiver has.
    pub fn held(&self) -> u64 {
        self.held
    }

    /// Returns the time at which the receiver last got more bytes or worked on the commit. Other
    /// responses do not count as progress: a receiver sends them even if its disk hangs.
    pub fn progressed_at(&self) -> Option<Instant> {
        self.progressed_at
    }

    /// Returns when to call `actions` again if no message arrives first. `None` means immediately,
    /// or never once the file is stored.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Restarts the timeouts, because data is moving to the receiver.
    pub fn on_moving(&mut self, now: Instant) {
        if matches!(self.state, PutState::Sending | PutState::Committing) {
            self.deadline = self
                .deadline
                .map(|deadline| deadline.max(now + ANSWER_TIMEOUT));
            // Blocks that are sent again do not count as progress: the receiver may have lost them
            // because its disk hangs.
            if !self.is_repeating {
                self.progressed_at = Some(now);
            }
        }
    }

    /// Returns the actions to perform now.
    pub fn actions(&mut self, now: Instant) -> Vec<PutAction> {
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.deadline = None;
            // After a timeout, send `put_begin` again to find out how many bytes have arrived.
            if self.state == PutState::Sending {
                self.state = PutState::Beginning;
                self.is_repeating = true;
            }
        }
        match self.state {
            PutState::Beginning if self.deadline.is_none() => {
                self.deadline = Some(now + ANSWER_TIMEOUT);
                vec![self.begin_action()]
            }
            PutState::Sending => self.blocks(now),
            PutState::Committing if self.deadline.is_none() => {
                self.deadline = Some(now + ANSWER_TIMEOUT);
                vec![PutAction::Send {
                    frame: self.commit(),
                }]
            }
            PutState::Beginning | PutState::Committing | PutState::Done => Vec::new(),
        }
    }

    /// Performs the actions that are due, with the content of `source`.
    pub fn send(
        &mut self,
        source: &mut Source,
        endpoint: &mut Endpoint,
        to: PeerId,
        now: Instant,
    ) -> Result<(), PutError> {
        for action in self.actions(now) {
            let frames = match action {
                PutAction::Send { frame } => Frames::from(frame),
                PutAction::SendBlock {
                    frame,
                    offset,
                    length,
                } => {
                    let block = source.read(offset, length)?;
                    let is_tried = self.accepts_compressed && endpoint.is_encrypted(to);
                    match is_tried.then(|| compress(&block)).flatten() {
                        Some(compressed) => [self.block(offset, length as u32), compressed].into(),
                        None => [frame, block].into(),
                    }
                }
            };
            // A message that cannot be sent is repeated after its timeout.
            let _ = endpoint.send(to, frames);
        }
        Ok(())
    }

    /// Processes one message. Messages of other transfers are ignored.
    pub fn receive(&mut self, message: &ToClient<'_>, now: Instant) -> Result<(), PutError> {
        match message {
            ToClient::PutGrant(grant, _)
                if grant.upload == self.upload && self.state == PutState::Beginning =>
            {
                self.has_response = true;
                self.accepts_compressed = grant.accepts_compressed;
                if grant.exists {
                    self.held = self.content.length;
                    self.progressed_at = Some(now);
                    self.go_to(PutState::Committing);
                    return Ok(());
                }

                self.on_progress(grant.contiguous, grant.credit, now)?;
                self.sent = self.held;
                if self.state == PutState::Beginning {
                    self.state = PutState::Sending;
                    self.deadline = Some(now + ANSWER_TIMEOUT);
                }
                Ok(())
            }
            ToClient::PutAck(ack, _)
                if ack.upload == self.upload && self.state == PutState::Sending =>
            {
                // An ack that reports no progress is ignored: if blocks were lost, the timeout
                // starts the upload again.
                let more_credit = ack.contiguous == self.held
                    && u64::from(ack.credit.min(CREDIT_MAX)) != self.credit;
                if ack.contiguous > self.held || more_credit {
                    self.on_progress(ack.contiguous, ack.credit, now)?;
                }
                Ok(())
            }
            ToClient::PutDone(done, body) if done.upload == self.upload => {
                self.on_done(done.hash, done.file_length, body)
            }
            ToClient::Error(error, detail)
                if error.request == self.upload
                    && is_about_a_put(error.regarding)
                    && self.state != PutState::Done =>
            {
                self.on_error(error.code, error.regarding, detail, now)
            }
            // Messages of other transfers, or late responses of this one.
            _ => Ok(()),
        }
    }

    fn on_progress(&mut self, contiguous: u64, credit: u32, now: Instant) -> Result<(), PutError> {
        if contiguous > self.content.length {
            return Err(PutError::Protocol {
                what: "the receiver reports more bytes than the file has",
            });
        }
        if contiguous > self.held {
            self.progressed_at = Some(now);
            self.is_repeating = false;
        }
        self.held = contiguous;
        self.sent = self.sent.max(contiguous);
        self.credit = credit.min(CREDIT_MAX).into();
        self.deadline = Some(now + ANSWER_TIMEOUT);
        if self.held == self.content.length {
            self.go_to(PutState::Committing);
        }
        Ok(())
    }

    /// Switches to `state`, whose actions are due immediately.
    fn go_to(&mut self, state: PutState) {
        self.state = state;
        self.deadline = None;
    }

    fn on_done(&mut self, hash: Hash, length: u64, body: &[u8]) -> Result<(), PutError> {
        if hash != self.content.hash || length != self.content.length {
            return Err(PutError::Protocol {
                what: "the receiver stored a different file",
            });
        }
        let receipts = Reader::new(body).slice::<Receipt>(body.len() / size_of::<Receipt>());
        self.receipts = receipts
            .map_err(|_| PutError::Protocol {
                what: "incomplete receipts",
            })?
            .to_vec();
        self.go_to(PutState::Done);
        Ok(())
    }

    fn on_error(
        &mut self,
        code: u16,
        regarding: u8,
        detail: &[u8],
        now: Instant,
    ) -> Result<(), PutError> {
        self.has_response = true;
        let Some(code) = ErrorCode::from_number(code) else {
            return Err(PutError::Protocol {
                what: "unknown error code",
            });
        };

        match code {
            ErrorCode::Busy | ErrorCode::NotReady => {
                let pause = match self.state {
                    PutState::Committing
                        if code == ErrorCode::Busy && regarding == Kind::PutCommit as u8 =>
                    {
                        // The receiver is writing to disk, and sends the receipt when it is done.
                        self.progressed_at = Some(now);
                        ANSWER_TIMEOUT
                    }
                    // Blocks in flight may be lost.
                    PutState::Sending => {
                        self.state = PutState::Beginning;
                        BUSY_PAUSE
                    }
                    PutState::Beginning | PutState::Committing | PutState::Done => BUSY_PAUSE,
                };
                self.deadline = Some(now + pause);
                Ok(())
            }
            // The receiver restarted or dropped the upload. It sends this error for each block in
            // flight.
            ErrorCode::UploadUnknown => {
                if self.state != PutState::Beginning {
                    self.go_to(PutState::Beginning);
                }
                Ok(())
            }
            // The response to a repeated commit; the upload has started over already.
            ErrorCode::HashMismatch
                if regarding == Kind::PutCommit as u8 && self.state == PutState::Beginning =>
            {
                Ok(())
            }
            // A receiver that restarted may have only part of the upload when the commit arrives,
            // and drops it. So start over once. A second mismatch means that the content is
            // changing while it is read.
            ErrorCode::HashMismatch if regarding == Kind::PutCommit as u8 && !self.is_restarted => {
                self.is_restarted = true;
                self.go_to(PutState::Beginning);
                Ok(())
            }
            // Any other refusal is final.
            _ => Err(PutError::Refused {
                code,
                detail: String::from_utf8_lossy(detail).into_owned(),
            }),
        }
    }

    fn blocks(&mut self, now: Instant) -> Vec<PutAction> {
        let mut actions = Vec::new();
        let window_end = self
            .held
            .saturating_add(self.credit.saturating_mul(BLOCK_SIZE as u64));
        while self.sent < self.content.length {
            let length = (self.content.length - self.sent).min(BLOCK_SIZE as u64);
            if self.sent + length > window_end {
                break;
            }
            actions.push(PutAction::SendBlock {
                frame: self.block(self.sent, 0),
                offset: self.sent,
                length: length as usize,
            });
            self.sent += length;
        }
        if !actions.is_empty() {
            self.deadline = Some(now + ANSWER_TIMEOUT);
        }
        actions
    }

    fn block(&self, offset: u64, plain_length: u32) -> Vec<u8> {
        let fixed = PutBlock {
            upload: self.upload,
            offset,
            plain_length,
            ..PutBlock::DEFAULT
        };
        fixed.frame(self.sender, &[])
    }

    fn begin_action(&mut self) -> PutAction {
        let frame = self.begin();
        let PutContent {
            length,
            is_checked,
            is_replica,
            ..
        } = self.content;

        // Only `put_commit` can say that a file is a replica.
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if is_first && !is_checked && !is_replica && (1..=ATTACHED_SIZE_MAX).contains(&length) {
            PutAction::SendBlock {
                frame,
                offset: 0,
                length: length as usize,
            }
        } else {
            PutAction::Send { frame }
        }
    }

    fn begin(&self) -> Vec<u8> {
        let fixed = PutBegin {
            request: self.upload,
            upload: self.upload,
            file_length: self.content.length,
            hash: self.content.hash,
            class: self.content.class as u16,
            is_checked: self.content.is_checked && !self.has_response,
            ..PutBegin::DEFAULT
        };
        fixed.frame(self.sender, &[])
    }

    fn commit(&self) -> Vec<u8> {
        let fixed = PutCommit {
            request: self.upload,
            upload: self.upload,
            file_length: self.content.length,
            hash: self.content.hash,
            is_replica: self.content.is_replica,
            ..PutCommit::DEFAULT
        };
        fixed.frame(self.sender, &[])
    }
}

/// Returns the upload number for a file. It is derived from the hash, so that another attempt
/// resumes the upload instead of leaving it behind with its reserved disk space.
pub fn upload_number(hash: Hash) -> u64 {
    u64::from_le_bytes(*hash.0.first_chunk().expect("a hash has 32 bytes"))
}

/// Errors about an upload have the upload number as their request number.
fn is_about_a_put(kind: u8) -> bool {
    [Kind::PutBegin, Kind::PutBlock, Kind::PutCommit]
        .iter()
        .any(|put| *put as u8 == kind)
}
