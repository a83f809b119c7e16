//! Makes many `send` and `recv` calls in one system call, with io_uring.
//!
//! No call waits for its socket, and [`Ring::run`] returns only after all have ended. So the kernel never holds a
//! buffer or a descriptor beyond its borrow.

use std::{
    io,
    os::fd::{AsRawFd as _, BorrowedFd},
};

use io_uring::{IoUring, Probe, opcode, squeue::Entry, types::Fd};

/// Largest number of calls in one system call.
pub(super) const CALLS_MAX: usize = 64;

/// One operation on a socket.
pub(super) enum Call<'a> {
    Send(BorrowedFd<'a>, &'a [u8]),
    Receive(BorrowedFd<'a>, &'a mut [u8]),
}

impl Call<'_> {
    fn entry(self) -> Entry {
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        match self {
            Self::Send(socket, bytes) => {
                opcode::Send::new(Fd(socket.as_raw_fd()), bytes.as_ptr(), length(bytes))
                    .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
                    .build()
            }
            Self::Receive(socket, room) => {
                let length = length(room);
                opcode::Recv::new(Fd(socket.as_raw_fd()), room.as_mut_ptr(), length)
                    .flags(libc::MSG_DONTWAIT)
                    .build()
            }
        }
    }
}

/// The queues that are shared with the kernel. `None` after the kernel has refused to take calls.
pub(super) struct Ring(Option<IoUring>);

impl Ring {
    /// # Errors
    /// The kernel is older than 5.6, or io_uring is forbidden, as in most containers.
    pub(super) fn new() -> io::Result<Self> {
        let ring = IoUring::new(CALLS_MAX as u32)?;
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe)?;
        if !probe.is_supported(opcode::Send::CODE) || !probe.is_supported(opcode::Recv::CODE) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(Self(Some(ring)))
    }

    /// False after the kernel has refused to take calls.
    pub(super) fn works(&self) -> bool {
        self.0.is_some()
    }

    /// Acts as if the kernel had refused to take calls.
    #[cfg(test)]
    pub(super) fn fail(&mut self) {
        self.0 = None;
    }

    /// Makes the first [`CALLS_MAX`] calls, and returns the number of bytes of each. A call that was not made
    /// has the error `Interrupted`.
    pub(super) fn run<'a>(
        &mut self,
        calls: impl Iterator<Item = Call<'a>>,
    ) -> Vec<io::Result<usize>> {
        let entries: Vec<Entry> =
            calls.take(CALLS_MAX).zip(0..).map(|(call, at)| call.entry().user_data(at)).collect();
        let mut results: Vec<io::Result<usize>> =
            entries.iter().map(|_| Err(io::ErrorKind::Interrupted.into())).collect();
        let Some(ring) = &mut self.0 else { return results };
        // SAFETY: buffers and descriptors are borrowed for 'a. This function returns only when each entry has
        // completed, or was never submitted and has been dropped with the ring. The loop below cannot panic.
        #[allow(unsafe_code, reason = "the kernel takes buffers as pointers")]
        let pushed = unsafe { ring.submission().push_multiple(&entries) };
        let mut open = if pushed.is_ok() { entries.len() } else { 0 };
        while open > 0 {
            let entered = ring.submit_and_wait(open);
            for done in ring.completion() {
                open = open.saturating_sub(1);
                if let Some(result) = results.get_mut(done.user_data() as usize) {
                    *result = usize::try_from(done.result())
                        .map_err(|_| io::Error::from_raw_os_error(done.result().wrapping_neg()));
                }
            }
            if entered.is_err_and(|error| error.kind() != io::ErrorKind::Interrupted)
                && ring.submission().len() == open
            {
                self.0 = None;
                break;
            }
        }
        results
    }
}
