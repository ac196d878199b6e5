//! Message frames, which libzmq can send without copying large ones.

use std::ffi::CStr;
use std::fmt;
use std::ops::{Deref, DerefMut, Range};
use std::os::fd::RawFd;
use std::os::raw::{c_int, c_void};
use std::sync::Arc;

/// Frames up to this size are copied, because that is cheaper than sharing them.
const COPY_SIZE_MAX: usize = 4 * wire::limit::KIB;

/// A frame: received from libzmq, owned, or shared bytes that several messages may send at once.
pub enum Frame {
    Message(ZmqMessage),
    Bytes(Vec<u8>),
    Shared(SharedBytes),
}

/// A part of a shared buffer, such as a memory map.
#[derive(Clone)]
pub struct SharedBytes {
    owner: Arc<dyn AsRef<[u8]> + Send + Sync>,
    range: Range<usize>,
}

impl Frame {
    /// Creates a frame with the bytes `range` of `owner`. They are never copied, and `owner` is
    /// kept until libzmq has sent them. Panics if `range` exceeds the bytes.
    pub fn shared(owner: Arc<dyn AsRef<[u8]> + Send + Sync>, range: Range<usize>) -> Frame {
        let length = (*owner).as_ref().len();
        assert!(
            range.start <= range.end && range.end <= length,
            "{range:?} is not within {length} bytes"
        );
        Frame::Shared(SharedBytes { owner, range })
    }

    /// Sends the frame without blocking. After an error it is unchanged and can be sent again.
    pub(crate) fn send(&mut self, socket: &mut zmq::Socket, more: bool) -> Result<(), zmq::Error> {
        if let Frame::Bytes(bytes) = self
            && bytes.len() > COPY_SIZE_MAX
        {
            let range = 0..bytes.len();
            *self = Frame::shared(Arc::new(std::mem::take(bytes)), range);
        }
        match self {
            Frame::Message(message) => message.send(socket, more),
            Frame::Bytes(bytes) => ZmqMessage::copied(bytes).send(socket, more),
            Frame::Shared(shared) => ZmqMessage::shared(shared.clone()).send(socket, more),
        }
    }
}

impl Deref for Frame {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        match self {
            Frame::Message(message) => message,
            Frame::Bytes(bytes) => bytes,
            Frame::Shared(shared) => &(*shared.owner).as_ref()[shared.range.clone()],
        }
    }
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Frame({} bytes)", self.len())
    }
}

impl From<Vec<u8>> for Frame {
    fn from(bytes: Vec<u8>) -> Frame {
        Frame::Bytes(bytes)
    }
}

/// All frames of one message, in order.
#[derive(Debug, Default)]
pub struct Frames(pub Vec<Frame>);

impl Frames {
    /// Returns the total length of the frames in bytes.
    pub fn size(&self) -> usize {
        self.0.iter().map(|frame| frame.len()).sum()
    }
}

impl From<Frame> for Frames {
    fn from(frame: Frame) -> Frames {
        Frames(vec![frame])
    }
}

impl From<Vec<u8>> for Frames {
    fn from(bytes: Vec<u8>) -> Frames {
        Frames(vec![Frame::Bytes(bytes)])
    }
}

impl From<Vec<Frame>> for Frames {
    fn from(frames: Vec<Frame>) -> Frames {
        Frames(frames)
    }
}

impl From<Vec<Vec<u8>>> for Frames {
    fn from(frames: Vec<Vec<u8>>) -> Frames {
        Frames(frames.into_iter().map(Frame::Bytes).collect())
    }
}

impl<T: Into<Frame>, const N: usize> From<[T; N]> for Frames {
    fn from(frames: [T; N]) -> Frames {
        Frames(frames.into_iter().map(Into::into).collect())
    }
}

/// An owned `zmq_msg_t`. The type in the `zmq` crate loses the message when a send fails, cannot
/// share bytes, and allocates to read the user id.
#[repr(C, align(8))]
pub struct ZmqMessage(zmq_sys::zmq_msg_t);

// SAFETY: libzmq allows any thread to use a message, one at a time, and counts references to shared
// data atomically.
unsafe impl Send for ZmqMessage {}
// SAFETY: `&ZmqMessage` only reads the address and length of the data, which only `&mut ZmqMessage`
// changes.
unsafe impl Sync for ZmqMessage {}

impl ZmqMessage {
    fn empty() -> ZmqMessage {
        let mut message = ZmqMessage(zmq_sys::zmq_msg_t::default());
        // SAFETY: initialises the message; it cannot fail.
        unsafe { zmq_sys::zmq_msg_init(&mut message.0) };
        message
    }

    pub(crate) fn copied(bytes: &[u8]) -> ZmqMessage {
        let mut message = ZmqMessage(zmq_sys::zmq_msg_t::default());
        // SAFETY: the call initialises the message, and then its data has exactly `bytes.len()`
        // bytes to fill.
        unsafe {
            let status = zmq_sys::zmq_msg_init_size(&mut message.0, bytes.len());
            assert_eq!(
                status,
                0,
                "out of memory for a frame of {} bytes",
                bytes.len()
            );
            let data = zmq_sys::zmq_msg_data(&mut message.0).cast::<u8>();
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), data, bytes.len());
        }
        message
    }

    fn shared(shared: SharedBytes) -> ZmqMessage {
        let mut message = ZmqMessage(zmq_sys::zmq_msg_t::default());
        let shared = Box::new(shared);
        let bytes = &(*shared.owner).as_ref()[shared.range.clone()];
        let data = bytes.as_ptr().cast_mut().cast::<c_void>();
        let length = bytes.len();
        let hint = Box::into_raw(shared).cast::<c_void>();
        // SAFETY: the bytes are borrowed from the owner, which the boxed `Arc` keeps alive, unmoved
        // and only ever shared until libzmq calls `free_shared` with the box, once; libzmq does not
        // write to data of an outgoing message.
        let status = unsafe {
            zmq_sys::zmq_msg_init_data(&mut message.0, data, length, Some(free_shared), hint)
        };
        assert_eq!(status, 0, "out of memory for a frame");
        message
    }

    /// Receives the next frame, if there is one.
    pub(crate) fn receive(socket: &mut zmq::Socket) -> Option<ZmqMessage> {
        let mut message = ZmqMessage::empty();
        loop {
            // SAFETY: an initialised message and a live socket of this thread.
            let status = unsafe {
                zmq_sys::zmq_msg_recv(&mut message.0, socket.as_mut_ptr(), zmq::DONTWAIT as c_int)
            };
            if status >= 0 {
                return Some(message);
            }
            // SAFETY: reads this thread's error number.
            match zmq::Error::from_raw(unsafe { zmq_sys::zmq_errno() }) {
                zmq::Error::EINTR => {}
                zmq::Error::EAGAIN => return None,
                error => panic!("cannot receive from a socket: {error}"),
            }
        }
    }

    /// Sends the message without blocking, and leaves it empty. After an error it is unchanged.
    fn send(&mut self, socket: &mut zmq::Socket, more: bool) -> Result<(), zmq::Error> {
        let flags = zmq::DONTWAIT | if more { zmq::SNDMORE } else { 0 };
        loop {
            // SAFETY: an initialised message and a live socket of this thread. After success libzmq
            // has left an empty message behind, which `drop` may close like any other.
            let status =
                unsafe { zmq_sys::zmq_msg_send(&mut self.0, socket.as_mut_ptr(), flags as c_int) };
            if status >= 0 {
                return Ok(());
            }
            // SAFETY: reads this thread's error number.
            match zmq::Error::from_raw(unsafe { zmq_sys::zmq_errno() }) {
                // A signal interrupted the call before anything was sent.
                zmq::Error::EINTR => {}
                error => return Err(error),
            }
        }
    }

    /// Returns true if more frames of the same message follow.
    pub(crate) fn has_more(&self) -> bool {
        // SAFETY: an initialised message, which is only read.
        unsafe { zmq_sys::zmq_msg_more(&self.0) != 0 }
    }

    /// Returns the user id of the connection, as set by the ZAP handler; empty without one.
    pub(crate) fn user(&self) -> &str {
        self.property(c"User-Id")
    }

    /// Returns the descriptor of the connection on which the message arrived.
    pub(crate) fn connection(&self) -> Option<RawFd> {
        self.property(c"__fd").parse().ok()
    }

    /// Returns a property that libzmq has given to the message; empty without one.
    fn property(&self, name: &CStr) -> &str {
        // SAFETY: an initialised message, which is only read, and a name that ends in a zero.
        let value = unsafe { zmq_sys::zmq_msg_gets(&self.0, name.as_ptr()) };
        if value.is_null() {
            return "";
        }
        // SAFETY: libzmq gives a string that ends in a zero and lives as long as the message.
        unsafe { CStr::from_ptr(value) }
            .to_str()
            .unwrap_or_default()
    }
}

impl Deref for ZmqMessage {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        let message = (&raw const self.0).cast_mut();
        // SAFETY: an initialised message, which libzmq only reads here although it takes a `mut`
        // pointer. The data is never null, has `size` initialised bytes, and stays in place while
        // the message is borrowed.
        unsafe {
            let data = zmq_sys::zmq_msg_data(message).cast::<u8>();
            std::slice::from_raw_parts(data, zmq_sys::zmq_msg_size(message))
        }
    }
}

impl DerefMut for ZmqMessage {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`. The bytes belong to this message alone: `zmq_msg_copy` is never
        // called, messages received in one buffer have separate parts of it, and messages made by
        // `shared` are never handed out.
        unsafe {
            let data = zmq_sys::zmq_msg_data(&mut self.0).cast::<u8>();
            std::slice::from_raw_parts_mut(data, zmq_sys::zmq_msg_size(&self.0))
        }
    }
}

impl Drop for ZmqMessage {
    fn drop(&mut self) {
        // SAFETY: the message was initialised by every constructor and is closed here only.
        unsafe { zmq_sys::zmq_msg_close(&mut self.0) };
    }
}

/// Releases a shared frame. libzmq calls this from any thread when it no longer needs the frame.
unsafe extern "C" fn free_shared(_data: *mut c_void, hint: *mut c_void) {
    // SAFETY: `hint` is the box that `ZmqMessage::shared` leaked. libzmq calls this once, and
    // `SharedBytes` is Send.
    drop(unsafe { Box::from_raw(hint.cast::<SharedBytes>()) });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    struct Counted(Vec<u8>, Arc<AtomicUsize>);
    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    impl Drop for Counted {
        fn drop(&mut self) {
            self.1.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_shared_frame_is_freed_exactly_once() {
        let freed = Arc::new(AtomicUsize::new(0));
        let bytes: Vec<u8> = (0..=250).cycle().take(8192).collect();
        let owner = Arc::new(Counted(bytes.clone(), freed.clone()));
        let mut frame = Frame::shared(owner, 1024..8192);
        assert_eq!(frame.len(), 7168);

        let context = zmq::Context::new();
        let mut from = context.socket(zmq::PAIR).unwrap();
        let mut to = context.socket(zmq::PAIR).unwrap();
        // There is no connection yet, so the send fails and the frame is kept.
        for _ in 0..2 {
            assert_eq!(frame.send(&mut from, false), Err(zmq::Error::EAGAIN));
            assert_eq!(freed.load(Ordering::SeqCst), 0);
        }
        to.bind("inproc://frames").unwrap();
        from.connect("inproc://frames").unwrap();
        frame.send(&mut from, false).unwrap();
        drop(frame);
        let received = ZmqMessage::receive(&mut to).unwrap();
        assert_eq!(received[..], bytes[1024..]);
        assert_eq!(freed.load(Ordering::SeqCst), 0);
        drop(received);
        assert_eq!(freed.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn a_failed_send_leaves_the_frame_unchanged() {
        let context = zmq::Context::new();
        let mut from = context.socket(zmq::PAIR).unwrap();
        let mut to = context.socket(zmq::PAIR).unwrap();
        let mut frames: Vec<Frame> = [0, 1, 33, COPY_SIZE_MAX, COPY_SIZE_MAX + 1, 100_000]
            .map(|size| Frame::Bytes(vec![3; size]))
            .into_iter()
            .collect();

        let again = |frame: &mut Frame, from: &mut zmq::Socket| {
            let before = frame.to_vec();
            assert_eq!(frame.send(from, false), Err(zmq::Error::EAGAIN));
            assert_eq!(**frame, before);
        };
        for frame in &mut frames {
            again(frame, &mut from);
        }

        to.bind("inproc://again").unwrap();
        from.connect("inproc://again").unwrap();
        // Received frames can be sent again, too.
        for mut frame in frames {
            let before = frame.to_vec();
            frame.send(&mut from, false).unwrap();
            let mut frame = Frame::Message(ZmqMessage::receive(&mut to).unwrap());
            let mut unconnected = context.socket(zmq::PAIR).unwrap();
            again(&mut frame, &mut unconnected);
            frame.send(&mut to, false).unwrap();
            assert_eq!(*ZmqMessage::receive(&mut from).unwrap(), before);
        }
    }

    #[test]
    #[should_panic(expected = "is not within")]
    fn a_range_beyond_the_bytes_panics() {
        Frame::shared(Arc::new(vec![0u8; 8]), 4..9);
    }
}
