//! Takes the socket out of a libpq connection, and starts another connection on it. The server's side is `server::protocol_restart`.

use super::libpq::Connection;
use std::ffi::{CStr, CString, c_int, c_void};
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::ptr::null_mut;

/// A function of the OpenSSL that the server and libpq use.
///
/// # Safety
/// `F` must be a pointer to a function with its signature.
unsafe fn openssl<F>(name: &CStr) -> Option<F> {
    // SAFETY: the name is terminated, and libraries are never unloaded.
    unsafe {
        let found = libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr());
        (!found.is_null()).then(|| std::mem::transmute_copy(&found))
    }
}

impl Connection {
    /// In DER format; empty without encryption. `None` if the connection is encrypted in another way, or OpenSSL is older than 3.0.
    pub fn server_certificate(&self) -> Option<Vec<u8>> {
        let session = self.tls_session();
        if session.is_null() {
            return (!self.uses_gss_encryption()).then(Vec::new);
        }
        // SAFETY: the signatures are the documented ones. The session owns the certificate, and the first encoding gives the buffer's length.
        unsafe {
            let get: unsafe extern "C" fn(*mut c_void) -> *mut c_void = openssl(c"SSL_get0_peer_certificate")?;
            let encode: unsafe extern "C" fn(*mut c_void, *mut *mut u8) -> c_int = openssl(c"i2d_X509")?;
            let certificate = Some(get(session)).filter(|certificate| !certificate.is_null())?;
            let mut bytes = vec![0; usize::try_from(encode(certificate, null_mut())).ok()?];
            (encode(certificate, &mut bytes.as_mut_ptr()) > 0).then_some(bytes)
        }
    }

    /// A duplicate of the socket, if it uses TCP.
    pub fn tcp_stream(&self) -> Option<TcpStream> {
        let socket = Some(self.socket()).filter(|socket| *socket >= 0)?;
        // SAFETY: libpq keeps the descriptor open during this call.
        let owned = unsafe { BorrowedFd::borrow_raw(socket) }.try_clone_to_owned().ok()?;
        Some(TcpStream::from(owned)).filter(|stream| stream.peer_addr().is_ok())
    }

    /// Closes the connection without telling the server.
    pub fn detach(&self) -> Option<TcpStream> {
        let stream = self.tcp_stream()?;
        self.replace_socket(&File::open("/dev/null").ok()?)?;
        self.close();
        Some(stream)
    }

    // PRIVATE: [speed] [Connection handover](docs/internals/cluster.md#connection-handover) replaces libpq's socket
    // before anything is sent.
    // Without it: 9x when sessions take turns for one read.
    // Check: `PQconnectPoll`.
    /// Begins to connect on a detached socket. The caller must check the server's certificate.
    pub fn attach(stream: &TcpStream, uses_tls: bool) -> Option<Self> {
        // libpq insists on opening a socket, which is replaced before anything is sent. These options rule out a second attempt.
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok()?;
        let port = CString::new(listener.local_addr().ok()?.port().to_string()).ok()?;
        let connection = Self::start(&[
            (c"host", c"127.0.0.1"),
            (c"hostaddr", c"127.0.0.1"),
            (c"port", &port),
            (c"user", c"unused"),
            (c"password", c"unused"),
            (c"sslmode", if uses_tls { c"require" } else { c"disable" }),
            (c"sslrootcert", c"/dev/null/none"),
            (c"sslcert", c"/dev/null/none"),
            (c"gssencmode", c"disable"),
            (c"channel_binding", c"disable"),
            (c"target_session_attrs", c"any"),
        ])
        .ok()?;
        drop(listener);
        connection.replace_socket(stream).map(|()| connection)
    }

    fn replace_socket(&self, other: &impl AsRawFd) -> Option<()> {
        // SAFETY: the descriptor stays open, and libpq remains its owner. The call fails for -1.
        (unsafe { libc::dup3(other.as_raw_fd(), self.socket(), libc::O_CLOEXEC) } >= 0).then_some(())
    }
}
