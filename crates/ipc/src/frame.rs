//! The frame format and its size limits.

use std::io::{self, ErrorKind};

/// The encoded [`Lengths`].
pub(crate) type Prefix = [[u8; 4]; 2];

pub struct Frame {
    pub header: Vec<u8>,
    pub data: Vec<u8>,
}

/// The sizes that a frame announces, in bytes.
#[derive(Clone, Copy)]
pub struct Lengths {
    pub header: usize,
    pub data: usize,
}

/// The maximum sizes that a protocol allows, in bytes. Larger frames fail with [`ErrorKind::InvalidData`] before anything is sent or allocated.
#[derive(Clone, Copy)]
pub struct SizeLimits {
    pub header: u32,
    pub data: u32,
}

impl SizeLimits {
    fn check(self, lengths: Lengths) -> io::Result<Lengths> {
        if lengths.header > self.header as usize || lengths.data > self.data as usize {
            return Err(io::Error::new(ErrorKind::InvalidData, "message exceeds the size limit"));
        }
        Ok(lengths)
    }

    /// Everything that precedes the data, so that a frame without data takes one system call.
    pub(crate) fn encode(self, header: &[u8], data: &[u8]) -> io::Result<Vec<u8>> {
        let lengths = self.check(Lengths { header: header.len(), data: data.len() })?;
        let prefix: Prefix = [lengths.header, lengths.data].map(|length| (length as u32).to_le_bytes());
        Ok([prefix.as_flattened(), header].concat())
    }

    pub(crate) fn decode(self, prefix: Prefix) -> io::Result<Lengths> {
        let [header, data] = prefix.map(|bytes| u32::from_le_bytes(bytes) as usize);
        self.check(Lengths { header, data })
    }
}
