//! Hexadecimal text format and byte parsing shared by the sketch types.

/// Why bytes are no sketch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

/// Bytes that are read from the front.
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub fn take<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(Malformed("unexpected end of data"))?;
        self.0 = rest;
        Ok(*head)
    }

    pub fn f64(&mut self) -> Result<f64, Malformed> {
        self.take().map(f64::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, Malformed> {
        self.take().map(u64::from_le_bytes)
    }
}

/// The text form of a value: its bytes in hexadecimal digits, as `bytea` writes them.
pub fn to_text(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits =
        bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(|digit| char::from(DIGITS[usize::from(digit)]));
    "\\x".chars().chain(digits).collect()
}

/// The bytes that [`to_text`] has written.
pub fn from_text(text: &[u8]) -> Result<Vec<u8>, Malformed> {
    let digits = text.strip_prefix(b"\\x").ok_or(Malformed("missing \\x prefix"))?;
    let (pairs, []) = digits.as_chunks() else { return Err(Malformed("odd number of hexadecimal digits")) };
    let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
    let byte = |&[high, low]: &[u8; 2]| Some(digit(high)? << 4 | digit(low)?);
    pairs.iter().map(byte).collect::<Option<_>>().ok_or(Malformed("invalid hexadecimal digit"))
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn text_gives_the_bytes_back() {
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(from_text(to_text(&bytes).as_bytes()), Ok(bytes));
        assert_eq!(to_text(&[0, 0xaf]), "\\x00af");
        for wrong in ["", "00", "\\x0", "\\x0g", "\\x\u{e9}"] {
            assert!(from_text(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
