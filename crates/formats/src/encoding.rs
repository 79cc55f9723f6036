//! Text encodings. A byte-order mark takes precedence over the option; the default is UTF-8.

use super::Malformed;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::sync::OnceLock;

/// Stands for a non-ASCII code unit in [`Encoding::ascii_view`].
pub const PLACEHOLDER: u8 = b'\x80';

static CONVERSIONS: OnceLock<Conversions> = OnceLock::new();

/// Support for encodings other than UTF-8 and UTF-16. Each function takes the encoding's name.
pub struct Conversions {
    pub is_known: fn(&str) -> bool,
    /// The length of a character by its first byte.
    pub character_lengths: fn(&str) -> [u8; 256],
    /// Fails with the offset of the first invalid byte.
    pub to_utf8: fn(&str, &[u8]) -> Result<String, usize>,
}

impl Conversions {
    const NONE: Self = Self { is_known: |_| false, character_lengths: |_| [1; 256], to_utf8: |_, _| Err(0) };

    /// Only the first call in a process has an effect.
    pub fn install(self) {
        CONVERSIONS.get_or_init(|| self);
    }

    fn get() -> &'static Self {
        CONVERSIONS.get().unwrap_or(&Self::NONE)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encoding {
    Utf8,
    /// UTF-8 for lack of other information: an invalid byte suggests a missing option rather than a damaged message.
    AssumedUtf8,
    Utf16 {
        big_endian: bool,
    },
    /// One of PostgreSQL's encodings.
    Named(String),
}

impl Encoding {
    pub(crate) fn named(name: &str) -> Self {
        let name = name.to_lowercase().replace(['-', '_', ' '], "");
        match name.as_str() {
            "utf8" | "unicode" => Self::Utf8,
            "utf16" | "utf16le" => Self::Utf16 { big_endian: false },
            "utf16be" => Self::Utf16 { big_endian: true },
            _ => Self::Named(name),
        }
    }

    pub fn is_known(name: &str) -> bool {
        match Self::named(name) {
            Self::Named(name) => (Conversions::get().is_known)(&name),
            _ => true,
        }
    }

    /// The encoding of a file and the length of its byte-order mark.
    pub(crate) fn detect(option: Option<&str>, head: &[u8]) -> (Self, usize) {
        match (head, option) {
            ([0xef, 0xbb, 0xbf, ..], _) => (Self::Utf8, 3),
            ([0xff, 0xfe, ..], _) => (Self::Utf16 { big_endian: false }, 2),
            ([0xfe, 0xff, ..], _) => (Self::Utf16 { big_endian: true }, 2),
            (_, Some(name)) => (Self::named(name), 0),
            ([1..=127, 0, 1..=127, 0, ..], None) => (Self::Utf16 { big_endian: false }, 0),
            ([0, 1..=127, 0, 1..=127, ..], None) => (Self::Utf16 { big_endian: true }, 0),
            _ => (Self::AssumedUtf8, 0),
        }
    }

    /// Confirms UTF-8 if most non-ASCII sequences in a sample are valid, which is unlikely in any other encoding.
    pub(crate) fn confirm(&mut self, sample: &[u8]) {
        if *self != Self::AssumedUtf8 || sample.is_ascii() {
            return;
        }
        let (mut valid, mut invalid) = (0, 0);
        for chunk in sample.utf8_chunks() {
            valid += chunk.valid().bytes().filter(|byte| *byte >= 0xc0).count();
            invalid += usize::from(!chunk.invalid().is_empty());
        }
        if valid > invalid {
            *self = Self::Utf8;
        }
    }

    /// Bytes per code unit.
    pub(crate) fn unit(&self) -> usize {
        if matches!(self, Self::Utf16 { .. }) { 2 } else { 1 }
    }

    /// One byte per code unit, in which only ASCII characters look like ASCII, so that delimiters can be searched.
    pub(crate) fn ascii_view<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        match self {
            Self::Utf16 { big_endian } => {
                utf16_units(bytes, *big_endian).map(|unit| u8::try_from(unit).unwrap_or(PLACEHOLDER)).collect()
            }
            Self::Named(name) if !bytes.is_ascii() => {
                // In SJIS, GBK and BIG5 a trailing byte can be a backslash, a bracket or a vertical bar.
                let (lengths, mut trailing) = ((Conversions::get().character_lengths)(name), 0);
                let mask = |byte: &u8| {
                    let is_trailing = trailing > 0 && *byte >= b'0';
                    trailing = if is_trailing { trailing } else { lengths[usize::from(*byte)] } - 1;
                    if is_trailing { PLACEHOLDER } else { *byte }
                };
                bytes.iter().map(mask).collect()
            }
            _ => Cow::Borrowed(bytes),
        }
    }

    pub(crate) fn decode<'a>(&self, bytes: &'a [u8]) -> Result<Cow<'a, str>, Malformed> {
        match self {
            Self::Utf16 { big_endian } => char::decode_utf16(utf16_units(bytes, *big_endian))
                .collect::<Result<Cow<str>, _>>()
                .ok()
                .filter(|_| bytes.len().is_multiple_of(2))
                .ok_or_else(|| Malformed::Invalid("invalid byte sequence for encoding \"UTF-16\"".into())),
            Self::Named(name) if !bytes.is_ascii() => (Conversions::get().to_utf8)(name, bytes)
                .map(Cow::Owned)
                .map_err(|at| invalid_byte(&name.to_uppercase(), bytes.get(at).copied().unwrap_or_default())),
            _ => std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| match bytes[error.valid_up_to()] {
                byte if *self == Self::AssumedUtf8 => Malformed::UnknownEncoding { byte },
                byte => invalid_byte("UTF8", byte),
            }),
        }
    }
}

pub(crate) fn invalid_byte(encoding: &str, byte: u8) -> Malformed {
    Malformed::Invalid(format!("invalid byte sequence for encoding \"{encoding}\": 0x{byte:02x}"))
}

fn utf16_units(bytes: &[u8], big_endian: bool) -> impl Iterator<Item = u16> {
    let convert = if big_endian { u16::from_be_bytes } else { u16::from_le_bytes };
    bytes.as_chunks::<2>().0.iter().map(move |unit| convert(*unit))
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn utf_16_has_one_byte_per_code_unit() {
        let text = "\u{10a}\n𝄞b\nc";
        let stored: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let encoding = Encoding::Utf16 { big_endian: false };
        assert_eq!(encoding.ascii_view(&stored).as_ref(), b"\x80\n\x80\x80b\nc");
        assert_eq!(encoding.ascii_view(&stored[..7]).as_ref(), b"\x80\n\x80");
        assert_eq!(encoding.decode(&stored).as_deref(), Ok(text));
        assert!(encoding.decode(&stored[..6]).is_err());
    }
}
