//! Crashes and disk errors that tests inject before a step of the disk.

use std::io;

use super::Step;

/// A failure, and the step before which it happens, counted from 0.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) enum Fault {
    /// The process ends: this and all later steps do nothing.
    Crash { step: usize },
    /// Only this step fails.
    Refuse { step: usize, errno: i32 },
}

#[derive(Debug, Default)]
pub(in crate::store) struct Faults {
    planned: Option<Fault>,
    taken: Vec<Step>,
    pub(in crate::store) hit: bool,
}

impl Faults {
    pub(in crate::store) fn plan(fault: Fault) -> Self {
        Self {
            planned: Some(fault),
            ..Self::default()
        }
    }

    pub(in crate::store) fn check(&mut self, step: Step) -> io::Result<()> {
        let number = self.taken.len();
        self.taken.push(step);
        let errno = match self.planned {
            Some(Fault::Crash { step }) if step <= number => libc::EIO,
            Some(Fault::Refuse { step, errno }) if step == number => errno,
            Some(_) | None => return Ok(()),
        };
        self.hit = true;
        Err(io::Error::from_raw_os_error(errno))
    }
}
