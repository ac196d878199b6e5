//! `zg ledger audit`.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use clap::Args;
use client::Connection;
use client::report::Failure;
use ledger::action::text::hex;
use ledger::journal::{Audit, JournalError, JournalRecord, LedgerInput};
use serde_json::json;
use terminal::context::{CommandResult, Context};
use terminal::output::local_time;
use wire::ErrorCode;
use wire::record::RestoreRecord;

use crate::ui::json_text;

/// The file in the cluster directory that has the `VerifiedRecord`.
const VERIFIED_FILE: &str = "audited";

/// Verify the ledger's history
///
/// This replays the ledger's whole journal on this machine, and checks every signature, sum and
/// hash. The last hash must match the masters' hash, and the history must contain the last record
/// that this machine verified earlier. If an upgrade changed the ledger's rules, only the hashes
/// are checked for the records before that upgrade.
#[derive(Args)]
pub struct AuditCommand {
    /// Continue even if a restore has dropped records
    #[arg(long)]
    accept_restore: bool,
    /// Number of the last record to verify
    #[arg(long, value_name = "NUMBER")]
    at: Option<u64>,
}

impl AuditCommand {
    pub fn execute(self, context: &Context) -> CommandResult {
        let Self { accept_restore, at } = self;

        let mut connection = context.connect()?;
        let ledger = connection.view("ledger")?.body;
        let present = json_text::plain(&ledger["record"]).parse().unwrap_or(0);
        let last = at.unwrap_or(present);
        if last > present {
            return Err(Failure::new(
                ErrorCode::JournalIncomplete,
                format!("the ledger ends at record {present}"),
            )
            .exit(3));
        }

        let memory = connection.cluster().dir.join(VERIFIED_FILE);
        let mut verified = VerifiedRecord::read(&memory)?;
        let restores = connection.status()?.restores;
        let generation = restores.last().map_or(0, |restore| restore.generation);
        let unseen = restores
            .iter()
            .filter(|restore| restore.generation > verified.generation);
        if let Some(restore) = unseen.min_by_key(|restore| restore.journal_record) {
            let loss = loss_text(restore, verified.number);
            if !accept_restore {
                return Err(Failure::new(ErrorCode::JournalDifferent, loss)
                    .hint("To accept this and continue: zg ledger audit --accept-restore"));
            }
            context.output.note(&loss);
            // A restore cannot explain changes to the records that it kept.
            if verified.number > restore.journal_record {
                verified = VerifiedRecord::default();
            }
        }

        if verified.number > present {
            return Err(rewritten(verified.number, &memory));
        }

        let (audit, commands) = replay(&mut connection, last, &verified, &memory)?;
        if last == present && ledger["hash"] != hex(&audit.hash()) {
            let message = format!(
                "the journal does not match the ledger: the hashes differ at record {last}"
            );
            return Err(Failure::new(ErrorCode::JournalDifferent, message));
        }

        let newest = if last > verified.number {
            VerifiedRecord::of(&audit, generation)
        } else {
            verified
        };
        let replayed_from = audit.replayed_from;
        let hint = "Audit with the same release of zg as the masters. If --at is before an upgrade, use the release of that time";
        let ledger = audit.ledger().map_err(|error| damaged(error).hint(hint))?;
        let ledger = ledger.ok_or_else(|| {
            Failure::new(ErrorCode::JournalUnknown, "there is no record to verify")
        })?;
        ledger.check_invariants();

        VerifiedRecord {
            generation,
            ..newest
        }
        .write(&memory)?;
        report(context, &ledger, commands, replayed_from)
    }
}

/// Fetches the journal and replays it up to record `last`. Also returns the number of commands.
/// `memory` is the file from which `verified` was read.
fn replay(
    connection: &mut Connection,
    last: u64,
    verified: &VerifiedRecord,
    memory: &Path,
) -> Result<(Audit, u64), Failure> {
    let mut audit = Audit::default();
    let mut commands = 0;
    let mut position = 0;
    let mut rest = Vec::new();

    while audit.number() < last {
        let bytes = connection.journal(position)?;
        if bytes.is_empty() {
            let message = format!("the masters' journal ends at record {}", audit.number());
            return Err(Failure::new(ErrorCode::JournalIncomplete, message));
        }
        position += bytes.len() as u64;
        rest.extend(bytes);

        let mut unread = &rest[..];
        if audit.number() < verified.number {
            commands += take_records(&mut audit, &mut unread, verified.number.min(last))
                .map_err(damaged)?;
            if audit.number() == verified.number
                && VerifiedRecord::of(&audit, verified.generation) != *verified
            {
                return Err(rewritten(verified.number, memory));
            }
        }
        commands += take_records(&mut audit, &mut unread, last).map_err(damaged)?;
        rest = unread.to_vec();
    }
    Ok((audit, commands))
}

fn rewritten(number: u64, memory: &Path) -> Failure {
    let message = format!(
        "the history was changed: record {number} is not the one that this machine verified earlier"
    );
    let hint = format!("If you know why, delete {} to accept it", memory.display());
    Failure::new(ErrorCode::JournalDifferent, message).hint(hint)
}

fn damaged(error: JournalError) -> Failure {
    Failure::new(
        ErrorCode::JournalDamaged,
        format!("the masters' journal is damaged: {error}"),
    )
}

/// Describes which records a restore has dropped. `verified` is the last record that this machine
/// has seen.
fn loss_text(restore: &RestoreRecord, verified: u64) -> String {
    let first = restore.journal_record + 1;
    let until = local_time(restore.kept_until);
    let seen = if verified >= first {
        format!(". This machine had verified them up to {verified}")
    } else {
        String::new()
    };
    format!(
        "the cluster was restored to its state of {until}, and any records from {first} on were lost{seen}"
    )
}

/// The newest record that an audit has verified. If the masters change an earlier record, this
/// record's hash changes too.
#[derive(PartialEq, Eq, Default)]
struct VerifiedRecord {
    /// The record's number, or 0 if there has been no audit.
    number: u64,
    /// The record's hash in hexadecimal.
    hash: String,
    /// The generation of the cluster at the time of the audit.
    generation: u64,
}

impl VerifiedRecord {
    fn of(audit: &Audit, generation: u64) -> Self {
        Self {
            number: audit.number(),
            hash: hex(&audit.hash()),
            generation,
        }
    }

    fn read(path: &Path) -> Result<Self, Failure> {
        let text = match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.map_err(|error| Failure::unreadable(path, &error))?,
        };
        let mut words = text.trim_end_matches('\n').split(' ');
        let mut parse = || {
            let number = words.next()?.parse().ok()?;
            let hash = words.next()?.into();
            Some(Self {
                number,
                hash,
                generation: words.next().map_or(Some(0), |word| word.parse().ok())?,
            })
        };
        let found = parse();
        found.ok_or_else(|| {
            Failure::unreadable(path, &io::Error::other("expected a number and a hash"))
        })
    }

    fn write(&self, path: &Path) -> Result<(), Failure> {
        let write = || {
            let mut file = tempfile::NamedTempFile::new_in(
                path.parent().expect("it is in the cluster directory"),
            )?;
            writeln!(file, "{} {} {}", self.number, self.hash, self.generation)?;
            file.as_file().sync_all()?;
            file.persist(path)?;
            Ok(())
        };
        write().map_err(|error: io::Error| Failure::unwritable(path, &error))
    }
}

fn report(
    context: &Context,
    ledger: &ledger::Ledger,
    commands: u64,
    replayed_from: Option<u64>,
) -> CommandResult {
    let number = ledger.number();
    let hash = hex(&ledger.hash());
    let height = ledger.height();
    let value = json!({
        "number": number,
        "hash": hash,
        "height": height,
        "commands": commands,
        "replayed_from": replayed_from.unwrap_or(1),
    });
    context.output.value("audit", value, || {
        let note =
            |first| format!("The masters changed the rules at record {first}. Before it, only hashes were checked\n");
        let note = replayed_from.map(note).unwrap_or_default();
        format!("{number} records verified: {commands} signed commands, {height} blocks\nhash {hash}\n{note}")
    });
    Ok(0)
}

/// Replays the complete records up to record `last`, skipping those already replayed. Returns the
/// number of commands.
fn take_records(audit: &mut Audit, from: &mut &[u8], last: u64) -> Result<u64, JournalError> {
    let mut commands = 0;
    while audit.number() < last
        && let Some(record) = JournalRecord::decode(from)
    {
        if record.number > audit.number() {
            commands += u64::from(matches!(record.input, LedgerInput::Command(_)));
            audit.take(record)?;
        }
    }
    Ok(commands)
}
