//! Encrypts the environment variables of jobs for the log, and decrypts them for load balancers and
//! owners.
//!
//! The key is derived from the receipt key, which every master has from its start, so no leader can
//! lack it. Each nonce is a keyed hash of the plaintext, so a repeated request has the same bytes.
//! See `doc/internals/decisions/0040-environment-variables.md`.

use std::borrow::Cow;

use content::hash_bytes;
use crypto_secretbox::aead::{Aead, KeyInit};
use crypto_secretbox::{Nonce, XSalsa20Poly1305};
use wire::event::LogEvent;
use wire::graph::GraphBody;
use wire::job::{EncryptedVariables, JobBody, JobSpec, PlainVariables};
use wire::{AccountId, FixedPart, Hash, Record, ToMaster};

const NONCE_SIZE: usize = XSalsa20Poly1305::NONCE_SIZE;

/// The key for the environment variables of one account's jobs.
#[derive(Clone, Copy)]
pub(super) struct VariablesKey(Hash);

impl VariablesKey {
    pub(super) fn new(receipt_key: &[u8; 32], owner: AccountId) -> Self {
        let parts = [receipt_key, &b"variables\0"[..], &owner.padded()];
        Self(hash_bytes(&parts.concat()))
    }

    /// Returns a `submit_job` or `submit_graph` with encrypted variables.
    pub(super) fn encrypt_message(self, frame: &[u8]) -> Cow<'_, [u8]> {
        with_specs(frame, &|spec| self.encrypt_spec(spec)).map_or(frame.into(), Cow::Owned)
    }

    /// Reverses `encrypt_message`. Variables that were encrypted with another key stay encrypted,
    /// so workers refuse their job.
    pub(super) fn decrypt_message(self, frame: &[u8]) -> Cow<'_, [u8]> {
        let decrypt = |mut spec: JobSpec| {
            let plain = self.decrypt(&spec.command.encrypted.take()?)?;
            spec.command.add_variables(plain);
            Some(spec)
        };
        with_specs(frame, &decrypt).map_or(frame.into(), Cow::Owned)
    }

    /// Returns `None` if the job has no variables.
    fn encrypt_spec(self, mut spec: JobSpec) -> Option<JobSpec> {
        let has_chunk_ids = job::has_chunk_ids(&spec);
        let command = &mut spec.command;

        let mut inherited = PlainVariables::default();
        let mut typed = PlainVariables {
            environment: std::mem::take(&mut command.environment),
            chunk_environment: std::mem::take(&mut command.chunk_environment),
        };
        if typed == PlainVariables::default() {
            return None;
        }
        for name in &command.inherited.names {
            let variable = typed.environment.remove_entry(name);
            inherited.environment.extend(variable);
        }

        command.encrypted = Some(EncryptedVariables {
            ciphertexts: vec![self.encrypt(&inherited), self.encrypt(&typed)],
            has_chunk_ids,
        });
        Some(spec)
    }

    /// Returns the nonce, followed by the ciphertext.
    fn encrypt(self, variables: &PlainVariables) -> Vec<u8> {
        let plain = variables.to_record();
        let nonce = &hash_bytes(&[&self.0.0, &plain[..]].concat()).0[..NONCE_SIZE];
        let ciphertext = self.cipher().encrypt(Nonce::from_slice(nonce), &plain[..]);
        [nonce, &ciphertext.expect("it fits into memory")].concat()
    }

    /// Returns `None` if the variables were encrypted with another key.
    pub(super) fn decrypt(self, encrypted: &EncryptedVariables) -> Option<PlainVariables> {
        let mut all = PlainVariables::default();
        for bytes in &encrypted.ciphertexts {
            let (nonce, ciphertext) = bytes.split_at_checked(NONCE_SIZE)?;
            let plain = self.cipher().decrypt(Nonce::from_slice(nonce), ciphertext);

            let part = PlainVariables::from_record(&plain.ok()?).ok()?;
            all.environment.extend(part.environment);
            all.chunk_environment.extend(part.chunk_environment);
        }
        Some(all)
    }

    fn cipher(self) -> XSalsa20Poly1305 {
        XSalsa20Poly1305::new(&self.0.0.into())
    }
}

/// Decrypts the jobs in an event, so that load balancers can send them to workers as they are.
pub(super) fn decrypt_event(receipt_key: &[u8; 32], event: &mut LogEvent<'_>) {
    if let LogEvent::JobAccepted { owner, frame, .. }
    | LogEvent::GraphAccepted { owner, frame, .. }
    | LogEvent::JobSnapshot { owner, frame, .. } = event
        && let Cow::Owned(plain) =
            VariablesKey::new(receipt_key, owner.account).decrypt_message(frame)
    {
        *frame = plain.into();
    }
}

/// Rebuilds a message with the specs that `change` returns. Returns `None` if there are none.
fn with_specs(frame: &[u8], change: &dyn Fn(JobSpec) -> Option<JobSpec>) -> Option<Vec<u8>> {
    let message = ToMaster::decode(frame).ok()?;
    let sender = message.header().sender();

    if let ToMaster::SubmitJob(fixed, body) = message {
        let body = JobBody::decode(body, fixed.program_length, fixed.num_input_files).ok()?;
        let spec = &change(body.submitted_spec().ok()?)?.to_record();
        return Some(fixed.frame(sender, &JobBody { spec, ..body }.to_bytes()));
    }

    let ToMaster::SubmitGraph(fixed, body) = message else {
        return None;
    };
    let mut graph = GraphBody::decode(body).ok()?;
    let mut has_changed = false;
    for job in &mut graph.jobs {
        if let Some(changed) = with_specs(job, change) {
            *job = changed;
            has_changed = true;
        }
    }
    has_changed.then(|| fixed.frame(sender, &graph.encode()))
}
