//! `zg ledger`: show the state of the ledger, verify its history, and reach its contracts.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use ledger::action::text::hex;
use ledger::journal::{JournalError, JournalRecord, LedgerInput, Replay};
use serde_json::json;
use wire::ErrorCode;

use super::context::{CommandResult, Context};
use super::failure::Failure;
use super::json_text;

/// Pause before asking again for journal records that the leader has not written yet.
const WAIT: Duration = Duration::from_millis(100);
const WAITS_MAX: u32 = 50;
/// The file in the cluster directory that has the `VerifiedRecord`.
const VERIFIED_FILE: &str = "audited";

const USE_DIRS: &str =
    "Other masters may have the missing records. To read their data directories: zg ledger audit DIR...";

#[derive(Subcommand)]
pub enum AuditCommand {
    /// Show the height and the hash of the ledger
    ///
    /// The hash covers every record since the beginning.
    Show,
    /// Show what an account has, has locked, has earned and has spent
    Statement {
        /// Name of the account [default: your own]
        account: Option<wire::AccountId>,
    },
    #[command(flatten)]
    Contracts(super::ledger::LedgerSubcommand<super::ledger::BelowLedger>),
    /// Verify the ledger's history
    ///
    /// Replays the ledger's whole journal on this machine, and checks every signature, sum and hash. The last hash must
    /// match the masters' hash, and the history must contain the last record that this machine has verified before.
    /// If data directories are given, no running cluster is needed: compare the printed hash
    /// with the output of `zg ledger show` for the same record.
    Audit {
        /// Data directories of masters; name several if the journal of one is incomplete [default: ask the masters]
        #[arg(value_name = "DIR")]
        dirs: Vec<PathBuf>,
        /// Number of the last record to verify
        #[arg(long, value_name = "NUMBER")]
        at: Option<u64>,
    },
}

impl AuditCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        match self {
            Self::Show => show(context),
            Self::Statement { account } => super::usage::statement(context, account),
            Self::Contracts(command) => command.execute(context),
            Self::Audit { dirs, at } if dirs.is_empty() => audit_masters(context, at),
            Self::Audit { dirs, at } => audit(context, &dirs, at.unwrap_or(u64::MAX)),
        }
    }
}

fn show(context: &Context) -> CommandResult {
    let ledger = context.connect()?.view("ledger")?.body;
    context.output.value("ledger", ledger.clone(), || json_text::lines(&ledger));
    Ok(0)
}

/// Fetches the journal from the masters and verifies it up to record `at`, or up to the newest record.
fn audit_masters(context: &Context, at: Option<u64>) -> CommandResult {
    let mut connection = context.connect()?;
    let ledger = connection.view("ledger")?.body;
    let present = json_text::plain(&ledger["record"]).parse().unwrap_or(0);
    let last = at.unwrap_or(present);
    if last > present {
        return Err(Failure::new(ErrorCode::JournalIncomplete, format!("the ledger ends at record {present}")).exit(3));
    }
    let memory = connection.cluster().dir.join(VERIFIED_FILE);
    let verified = VerifiedRecord::read(&memory)?;
    let rewritten = |number: u64| {
        let message =
            format!("the history was changed: it no longer has record {number} as this machine has verified it");
        let hint = format!("If you know why, for example a restored backup, delete {} to accept it", memory.display());
        Failure::new(ErrorCode::JournalDifferent, message).hint(hint)
    };
    if verified.number > present {
        return Err(rewritten(verified.number));
    }
    let (mut replay, mut commands, mut position, mut rest) = (Replay::default(), 0, 0, Vec::new());
    let mut waits = 0;
    while replay.number() < last {
        let bytes = connection.journal(position)?;
        if bytes.is_empty() {
            // The leader may not have written the newest records to its journal yet.
            if waits == WAITS_MAX {
                let message = format!("the masters' journal ends at record {}", replay.number());
                return Err(Failure::new(ErrorCode::JournalIncomplete, message).hint(USE_DIRS));
            }
            waits += 1;
            std::thread::sleep(WAIT);
            continue;
        }
        position += bytes.len() as u64;
        rest.extend(bytes);
        let mut unread = &rest[..];
        let damaged = |error| match error {
            JournalError::OutOfPlace { expected, found } => {
                let message = format!("the leader has no records {expected} to {}", found - 1);
                Failure::new(ErrorCode::JournalIncomplete, message).hint(USE_DIRS)
            }
            JournalError::Malformed { .. } | JournalError::Different { .. } => {
                Failure::new(ErrorCode::JournalDamaged, format!("the masters' journal is damaged: {error}"))
            }
        };
        if replay.number() < verified.number {
            commands += take_records(&mut replay, &mut unread, verified.number.min(last)).map_err(damaged)?;
            if replay.number() == verified.number && VerifiedRecord::of(&replay) != verified {
                return Err(rewritten(verified.number));
            }
        }
        commands += take_records(&mut replay, &mut unread, last).map_err(damaged)?;
        rest = unread.to_vec();
    }
    let found = replay.ledger.as_ref().map(|ledger| hex(&ledger.hash()));
    if last == present && found.as_deref() != ledger["hash"].as_str() {
        let message = format!("the journal does not match the ledger: the hashes differ at record {last}");
        return Err(Failure::new(ErrorCode::JournalDifferent, message));
    }
    if last > verified.number {
        VerifiedRecord::of(&replay).write(&memory)?;
    }
    report(context, replay, commands)
}

/// The newest record that an audit has verified. Masters that change an earlier one cannot get the same hash.
#[derive(PartialEq, Eq, Default)]
struct VerifiedRecord {
    /// 0 = there was no audit.
    number: u64,
    /// In hex.
    hash: String,
}

impl VerifiedRecord {
    fn of(replay: &Replay) -> Self {
        Self { number: replay.number(), hash: replay.ledger.iter().map(|ledger| hex(&ledger.hash())).collect() }
    }

    fn read(path: &Path) -> Result<Self, Failure> {
        let text = match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.map_err(|error| Failure::unreadable(path, &error))?,
        };
        let parts = text.trim().split_once(' ');
        let found = parts.and_then(|(number, hash)| Some(Self { number: number.parse().ok()?, hash: hash.into() }));
        found.ok_or_else(|| Failure::unreadable(path, &io::Error::other("expected a number and a hash")))
    }

    fn write(&self, path: &Path) -> Result<(), Failure> {
        let write = || {
            let mut file = tempfile::NamedTempFile::new_in(path.parent().expect("it is in the cluster directory"))?;
            writeln!(file, "{} {}", self.number, self.hash)?;
            file.as_file().sync_all()?;
            file.persist(path)?;
            Ok(())
        };
        write().map_err(|error: io::Error| Failure::unwritable(path, &error))
    }
}

fn audit(context: &Context, dirs: &[PathBuf], last: u64) -> CommandResult {
    let (mut replay, mut commands) = (Replay::default(), 0);
    let files = journal_files(dirs)?;
    while replay.number() < last {
        let next = replay.number() + 1;
        // Of the files that may contain the next record, take those that start closest to it.
        let Some((_, paths)) = files.range(..=next).next_back() else { break };
        for path in paths {
            commands += replay_file(&mut replay, path, last)?;
        }
        if replay.number() < next {
            break;
        }
    }
    let number = replay.number();
    if let Some(later) = files.range(number + 1..).next().map(|(first, _)| *first).filter(|_| number < last) {
        let message = format!("records {} to {} are missing from all given directories", number + 1, later - 1);
        return Err(
            Failure::new(ErrorCode::JournalIncomplete, message).hint("Add the data directories of other masters")
        );
    }
    if last != u64::MAX && number < last {
        return Err(Failure::new(ErrorCode::JournalIncomplete, format!("the journal ends at record {number}")));
    }
    report(context, replay, commands)
}

fn report(context: &Context, replay: Replay, commands: u64) -> CommandResult {
    let unknown = || Failure::new(ErrorCode::JournalUnknown, "no journal found in the given directories");
    let ledger = replay.ledger.ok_or_else(unknown)?;
    ledger.check_invariants();
    let (number, hash, height) = (ledger.number(), hex(&ledger.hash()), ledger.height());
    let value = json!({"number": number, "hash": hash, "height": height, "commands": commands});
    context.output.value("audit", value, || {
        format!("{number} records verified: {commands} signed commands, {height} blocks\nhash {hash}\n")
    });
    Ok(0)
}

/// Finds the journal files in `dirs`, keyed by the number of their first record.
fn journal_files(dirs: &[PathBuf]) -> Result<BTreeMap<u64, Vec<PathBuf>>, Failure> {
    let mut files: BTreeMap<u64, Vec<PathBuf>> = BTreeMap::new();
    for dir in dirs {
        let inner = dir.join("ledger");
        let dir = if inner.is_dir() { &inner } else { dir };
        for entry in fs::read_dir(dir).map_err(|error| Failure::io(dir, &error))? {
            let path = entry.map_err(|error| Failure::io(dir, &error))?.path();
            let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_suffix(".journal"));
            if let Some(first) = name.and_then(|name| name.parse().ok()) {
                files.entry(first).or_default().push(path);
            }
        }
    }
    Ok(files)
}

/// Replays the new records of a file, up to record `last`. Returns the number of commands among them.
fn replay_file(replay: &mut Replay, path: &Path, last: u64) -> Result<u64, Failure> {
    let damaged = |error: JournalError| Failure::new(ErrorCode::JournalDamaged, format!("{}: {error}", path.display()));
    let bytes = fs::read(path).map_err(|error| Failure::io(path, &error))?;
    let mut rest = &bytes[..];
    let commands = take_records(replay, &mut rest, last).map_err(damaged)?;
    let after = replay.number();
    if rest.is_empty() || after == last { Ok(commands) } else { Err(damaged(JournalError::Malformed { after })) }
}

/// Replays the complete records up to record `last`, skipping those already replayed. Returns the number of commands.
fn take_records(replay: &mut Replay, from: &mut &[u8], last: u64) -> Result<u64, JournalError> {
    let mut commands = 0;
    while replay.number() < last
        && let Some(record) = JournalRecord::decode(from)
    {
        if record.number > replay.number() {
            commands += u64::from(matches!(record.input, LedgerInput::Command(_)));
            replay.take(record)?;
        }
    }
    Ok(commands)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Output;
    use ledger::{Genesis, Ledger};

    fn records(count: usize) -> Vec<Vec<u8>> {
        let (mut ledger, first) = Ledger::new(&Genesis::new(Vec::new()), 1);
        std::iter::once(first).chain((1..count).map(|_| ledger.tick(2).record).collect::<Vec<_>>()).collect()
    }

    fn audit_exit(dirs: &[&Path], last: u64) -> Result<u64, String> {
        let context = Context { cluster: None, output: Output::new(false, true, true) };
        let dirs: Vec<PathBuf> = dirs.iter().map(|dir| dir.to_path_buf()).collect();
        audit(&context, &dirs, last).map(u64::from).map_err(|error| format!("{error:?}"))
    }

    #[test]
    fn gaps_are_filled_from_other_masters() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let records = records(9);
        let put = |dir: &Path, first: usize, end: usize| {
            fs::write(dir.join(format!("{first:020}.journal")), records[first - 1..end].concat()).unwrap();
        };
        put(one.path(), 1, 3);
        put(one.path(), 7, 9);
        let refused = audit_exit(&[one.path()], u64::MAX).unwrap_err();
        assert!(refused.contains("records 4 to 6 are missing"), "{refused}");
        assert_eq!(audit_exit(&[one.path()], 3), Ok(0));
        put(other.path(), 2, 8);
        let refused = audit_exit(&[other.path()], u64::MAX).unwrap_err();
        assert!(refused.contains("records 1 to 1 are missing"), "{refused}");
        assert_eq!(audit_exit(&[one.path(), other.path()], u64::MAX), Ok(0));
    }

    #[test]
    fn a_changed_byte_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("00000000000000000001.journal");
        let whole = records(5).concat();
        for at in (0..whole.len()).step_by(7) {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            fs::write(&path, bytes).unwrap();
            assert!(audit_exit(&[dir.path()], 5).is_err(), "byte {at}");
        }
    }
}
