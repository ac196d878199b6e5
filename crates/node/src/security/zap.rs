//! The handler for ZAP, ZeroMQ's authentication protocol. For every CURVE connection, libzmq asks
//! it whether the peer's key is admitted.
//!
//! Each endpoint has its own ZAP domain and allow-list. A domain without a list admits no key.
//! Unknown keys get status 300 (try later), not 400: after a 400 libzmq's client never tries again,
//! so a node that started before its certificate was installed could never connect.

use std::collections::{BTreeMap, HashSet};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use wire::ClientKey;

use crate::security::allow_list::AllowList;
use crate::security::certificate::z85;

pub(crate) const ENDPOINT: &str = "inproc://zeromq.zap.01";

/// The allow-list of each ZAP domain.
#[derive(Clone, Debug, Default)]
pub(crate) struct Domains(Arc<Mutex<BTreeMap<String, Arc<AllowList>>>>);

impl Domains {
    pub(crate) fn insert(&self, domain: String, list: Arc<AllowList>) {
        self.lock().insert(domain, list);
    }

    pub(crate) fn remove(&self, domain: &str) {
        self.lock().remove(domain);
    }

    fn find(&self, domain: &str) -> Option<Arc<AllowList>> {
        self.lock().get(domain).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<AllowList>>> {
        self.0.lock()
    }
}

/// Answers requests on `socket` until `stop` is readable. Runs on its own thread.
pub(crate) fn serve(
    socket: &zmq::Socket,
    stop: &OwnedFd,
    domains: &Domains,
) -> Result<(), zmq::Error> {
    let mut refused = HashSet::new();
    loop {
        let mut items = [
            socket.as_poll_item(zmq::POLLIN),
            zmq::PollItem::from_fd(stop.as_raw_fd(), zmq::POLLIN),
        ];
        match zmq::poll(&mut items, -1) {
            Ok(_) | Err(zmq::Error::EINTR) => {}
            Err(error) => return Err(error),
        }
        if items[1].is_readable() {
            return Ok(());
        }
        if !items[0].is_readable() {
            continue;
        }

        let zap_request = socket.recv_multipart(0)?;
        let [version, request, ..] = &zap_request[..] else {
            tracing::error!(frames = zap_request.len(), "ZAP request without an id");
            continue;
        };
        let (status, text, user) = match authenticate(&zap_request, domains) {
            Ok(key) => ("200", "OK".to_owned(), z85(&key.0)),
            Err(refusal) => {
                let reason = refusal.to_string();
                log_refusal(&zap_request, &reason, &mut refused);
                ("300", reason, String::new())
            }
        };

        let answer: [&[u8]; 6] = [
            version,
            request,
            status.as_bytes(),
            text.as_bytes(),
            user.as_bytes(),
            b"",
        ];
        socket.send_multipart(answer, 0)?;
    }
}

/// The reason why a connection is refused.
#[derive(PartialEq, Debug, thiserror::Error)]
enum Refusal {
    #[error("the request has too few frames")]
    TooFewFrames,
    #[error("not ZAP 1.0")]
    Version,
    #[error("only CURVE is admitted")]
    Mechanism,
    #[error("a CURVE key has 32 bytes")]
    KeySize,
    #[error("unknown domain")]
    UnknownDomain,
    #[error("unknown key")]
    UnknownKey,
}

fn authenticate(zap_request: &[Vec<u8>], domains: &Domains) -> Result<ClientKey, Refusal> {
    let [
        version,
        _request,
        domain,
        _address,
        _identity,
        mechanism,
        credentials @ ..,
    ] = zap_request
    else {
        return Err(Refusal::TooFewFrames);
    };

    if version != b"1.0" {
        return Err(Refusal::Version);
    }
    let (b"CURVE", [key]) = (&mechanism[..], credentials) else {
        return Err(Refusal::Mechanism);
    };
    let key = ClientKey(key.as_slice().try_into().map_err(|_| Refusal::KeySize)?);

    let list = std::str::from_utf8(domain)
        .ok()
        .and_then(|domain| domains.find(domain))
        .ok_or(Refusal::UnknownDomain)?;
    if list.find(key).is_some() || list.is_answered(key) {
        Ok(key)
    } else {
        Err(Refusal::UnknownKey)
    }
}

/// Logs the first refusal of each key. A refused peer tries again every second.
fn log_refusal(zap_request: &[Vec<u8>], reason: &str, refused: &mut HashSet<Vec<u8>>) {
    const REMEMBERED_MAX: usize = 1024;
    let key = zap_request.get(6).cloned().unwrap_or_default();
    if refused.len() == REMEMBERED_MAX {
        refused.clear();
    }
    if refused.insert(key.clone()) {
        let key = key
            .as_slice()
            .try_into()
            .map_or_else(|_| "none".to_owned(), z85);
        let address = zap_request
            .get(3)
            .map(|address| String::from_utf8_lossy(address).into_owned())
            .unwrap_or_default();
        tracing::warn!(address, key, reason, "connection refused");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::security::certificate::Certificate;

    fn zap_request(domain: &str, mechanism: &str, key: &[u8]) -> Vec<Vec<u8>> {
        let parts: [&[u8]; 7] = [
            b"1.0",
            b"1",
            domain.as_bytes(),
            b"127.0.0.1",
            b"",
            mechanism.as_bytes(),
            key,
        ];
        parts.iter().map(|part| part.to_vec()).collect()
    }

    #[test]
    fn only_listed_keys_of_the_right_domain_are_admitted() {
        let dir = tempfile::tempdir().unwrap();
        let ours = Certificate::new();
        let other = Certificate::new();
        ours.save_public(dir.path().join("ours.key")).unwrap();
        other.save_public(dir.path().join("other.txt")).unwrap();
        fs::write(dir.path().join("broken.key"), "curve\n").unwrap();
        let domains = Domains::default();
        domains.insert(
            "a".into(),
            Arc::new(AllowList::open(Some(dir.path()), false).unwrap()),
        );

        assert_eq!(
            authenticate(&zap_request("a", "CURVE", &ours.public.0), &domains),
            Ok(ours.public)
        );
        assert!(authenticate(&zap_request("a", "CURVE", &other.public.0), &domains).is_err());
        assert!(authenticate(&zap_request("b", "CURVE", &ours.public.0), &domains).is_err());
        assert!(authenticate(&zap_request("a", "NULL", &ours.public.0), &domains).is_err());
        assert!(authenticate(&zap_request("a", "CURVE", &[1; 31]), &domains).is_err());
        assert!(authenticate(&zap_request("a", "CURVE", &ours.public.0)[..6], &domains).is_err());
        domains.remove("a");
        assert!(authenticate(&zap_request("a", "CURVE", &ours.public.0), &domains).is_err());
    }
}
