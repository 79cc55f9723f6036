//! Passes file descriptors between processes of this server. Nothing here waits or raises.

use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;

/// Only the server's user can write here. Backups skip it, and a restart empties it.
const DIRECTORY: &str = "base/pgsql_tmp";
/// Per message.
pub const MAX_DESCRIPTORS: usize = 63;

/// An `SCM_RIGHTS` message. The first descriptor is a memory file with the payload, which may not fit into a datagram.
#[repr(C)]
struct Rights {
    header: libc::cmsghdr,
    descriptors: [RawFd; MAX_DESCRIPTORS + 1],
}

impl Rights {
    fn empty() -> Self {
        // SAFETY: all fields are integers.
        unsafe { std::mem::zeroed() }
    }

    /// Sends or receives a datagram that has the sender's process ID and the first `length` bytes of this message.
    fn transfer(
        &mut self,
        length: usize,
        sender: &mut i32,
        call: impl FnOnce(&mut libc::msghdr) -> isize,
    ) -> io::Result<()> {
        let mut data = libc::iovec { iov_base: std::ptr::from_mut(sender).cast(), iov_len: size_of::<i32>() };
        // SAFETY: all fields are integers or raw pointers.
        let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
        (message.msg_iov, message.msg_iovlen) = (&raw mut data, 1);
        (message.msg_control, message.msg_controllen) = (std::ptr::from_mut(self).cast(), length);
        if call(&mut message) < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }
}

fn path(pid: i32) -> String {
    format!("{DIRECTORY}/pgsql_tmp{pid}.inbox")
}

/// Sends duplicates of the descriptors to the [`Inbox`] of a process.
pub fn send(pid: i32, payload: &[u8], descriptors: &[impl AsRawFd]) -> io::Result<()> {
    if descriptors.len() > MAX_DESCRIPTORS {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let socket = UnixDatagram::unbound()?;
    socket.connect(path(pid))?;
    // SAFETY: the name is terminated, and a new descriptor has no other owner.
    let mut file = unsafe {
        match libc::memfd_create(c"orochi".as_ptr(), libc::MFD_CLOEXEC) {
            -1 => return Err(io::Error::last_os_error()),
            descriptor => File::from_raw_fd(descriptor),
        }
    };
    file.write_all(payload)?;
    file.rewind()?;
    let mut rights = Rights::empty();
    let all = [file.as_raw_fd()].into_iter().chain(descriptors.iter().map(AsRawFd::as_raw_fd));
    rights.descriptors.iter_mut().zip(all).for_each(|(slot, descriptor)| *slot = descriptor);
    let length = size_of::<libc::cmsghdr>() + (descriptors.len() + 1) * size_of::<RawFd>();
    rights.header = libc::cmsghdr { cmsg_len: length, cmsg_level: libc::SOL_SOCKET, cmsg_type: libc::SCM_RIGHTS };
    // SAFETY: the message points to buffers of the stated lengths.
    rights.transfer(length, &mut super::my_pid(), |message| unsafe {
        libc::sendmsg(socket.as_raw_fd(), message, libc::MSG_DONTWAIT)
    })
}

/// A process has at most one. Dropping it closes the descriptors that have not been received.
pub struct Inbox(UnixDatagram);

impl Inbox {
    pub fn open() -> io::Result<Self> {
        let path = path(super::my_pid());
        UnixDatagram::bind(&path).map(Self).or_else(|_| {
            fs::create_dir_all(DIRECTORY)?;
            Self::unlink();
            UnixDatagram::bind(&path).map(Self)
        })
    }

    /// For an exit that drops nothing.
    pub fn unlink() {
        let _ = fs::remove_file(path(super::my_pid()));
    }

    /// The payload and descriptors that a process has already sent. Discards the messages before it.
    pub fn receive_from(&self, pid: i32) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
        loop {
            let (mut rights, mut sender) = (Rights::empty(), 0);
            // SAFETY: the message points to buffers of the stated lengths.
            rights.transfer(size_of::<Rights>(), &mut sender, |message| unsafe {
                libc::recvmsg(self.0.as_raw_fd(), message, libc::MSG_DONTWAIT | libc::MSG_CMSG_CLOEXEC)
            })?;
            let count = rights.header.cmsg_len.saturating_sub(size_of::<libc::cmsghdr>()) / size_of::<RawFd>();
            // SAFETY: the kernel has just opened that many descriptors. The socket has requested no other ancillary data.
            let mut received: Vec<_> =
                rights.descriptors.iter().take(count).map(|raw| unsafe { OwnedFd::from_raw_fd(*raw) }).collect();
            if sender == pid && count > 0 {
                let mut payload = Vec::new();
                File::from(received.remove(0)).read_to_end(&mut payload)?;
                return Ok((payload, received));
            }
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        Self::unlink();
    }
}
