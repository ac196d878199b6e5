//! Sends messages, and queues those that libzmq does not accept at once.

use wire::{ClientKey, Instant, Kind, PeerId};

use super::Endpoint;
use crate::transport::error::SendError;
use crate::transport::frame::Frames;
use crate::transport::socket::SendStatus;

impl Endpoint {
    /// Sends a message. If libzmq does not accept it at once, it is queued and sent by a later
    /// `drain`, in order.
    pub fn send(&mut self, to: PeerId, frames: impl Into<Frames>) -> Result<(), SendError> {
        let frames = frames.into();
        let kind = frames
            .0
            .first()
            .and_then(|frame| frame.first())
            .copied()
            .unwrap_or(0);
        let bytes = frames.size();
        if kind != Kind::Error as u8 && self.is_revoked(to) {
            return Err(SendError::Unreachable);
        }
        self.send_frames(to, frames)?;
        self.traffic.note_sent(kind, bytes);
        Ok(())
    }

    /// Returns true if the peer connected with a key that is no longer admitted. It may get errors,
    /// but no work and no data.
    fn is_revoked(&mut self, peer: PeerId) -> bool {
        let Some(inbound) = self.inbound.get_mut(peer) else {
            return false;
        };
        let key = inbound.identity.key;
        if inbound.version == self.allow_list.version() {
            inbound.grant.is_none()
        } else {
            key != ClientKey::default() && self.allow_list.find(key).is_none()
        }
    }

    fn send_frames(&mut self, to: PeerId, mut frames: Frames) -> Result<(), SendError> {
        assert!(!frames.0.is_empty(), "a message has at least one frame");
        // On an oversized frame, the peer would close the connection without an error message.
        let largest = frames.0.iter().map(|frame| frame.len()).max().unwrap_or(0);
        assert!(
            largest <= wire::limit::FRAME_SIZE_MAX,
            "a frame of {largest} bytes exceeds FRAME_SIZE_MAX"
        );
        assert!(
            frames.0.len() <= wire::limit::FRAMES_MAX,
            "{} frames exceed FRAMES_MAX",
            frames.0.len()
        );

        self.need(to).map_err(|_| SendError::Unreachable)?;
        if let Some(dealer) = self.dealers.get_mut(&to) {
            let link = dealer.link.as_mut().filter(|_| dealer.queue.is_empty());
            let is_sent = link.is_some_and(|link| {
                link.socket.send([].into_iter(), &mut frames) == SendStatus::Sent
            });
            let is_kept = is_sent
                || dealer
                    .queue
                    .push(frames, self.clock.now(), self.queue_limits);
            return if is_kept {
                Ok(())
            } else {
                Err(SendError::Full)
            };
        }
        let Some(inbound) = self.inbound.get_mut(to) else {
            return Err(SendError::Unreachable);
        };
        if inbound.queue.is_empty() {
            let socket = &mut self.routers[inbound.router].socket;
            match socket.send(
                envelope(&inbound.routing_id, inbound.has_delimiter),
                &mut frames,
            ) {
                SendStatus::Sent => return Ok(()),
                SendStatus::QueueFull => {}
                SendStatus::Gone => {
                    self.inbound.remove(to);
                    return Err(SendError::Unreachable);
                }
            }
        }
        if !inbound
            .queue
            .push(frames, self.clock.now(), self.queue_limits)
        {
            return Err(SendError::Full);
        }
        self.waiting.insert(to);
        Ok(())
    }

    /// Sends queued messages while the sockets accept them.
    pub(super) fn flush(&mut self, now: Instant) {
        for dealer in self.dealers.values_mut() {
            while let Some(frames) = dealer.queue.front(now)
                && let Some(link) = &mut dealer.link
            {
                match link.socket.send([].into_iter(), frames) {
                    SendStatus::Sent => dealer.queue.pop(),
                    SendStatus::QueueFull | SendStatus::Gone => break,
                }
            }
        }

        for peer in std::mem::take(&mut self.waiting) {
            let Some(inbound) = self.inbound.get_mut(peer) else {
                continue;
            };
            let socket = &mut self.routers[inbound.router].socket;
            let is_gone = loop {
                let Some(frames) = inbound.queue.front(now) else {
                    break false;
                };
                match socket.send(envelope(&inbound.routing_id, inbound.has_delimiter), frames) {
                    SendStatus::Sent => inbound.queue.pop(),
                    SendStatus::QueueFull => {
                        self.waiting.insert(peer);
                        break false;
                    }
                    SendStatus::Gone => break true,
                }
            };
            if is_gone {
                self.inbound.remove(peer);
            }
        }
    }
}

/// Returns the frames that a ROUTER socket needs in front of the message's own frames.
fn envelope(routing_id: &[u8], has_delimiter: bool) -> impl ExactSizeIterator<Item = &[u8]> {
    [routing_id, b""]
        .into_iter()
        .take(1 + usize::from(has_delimiter))
}
