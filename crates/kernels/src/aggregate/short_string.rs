//! Strings of up to 16 bytes as two words, which are hashed and compared without a branch on their length.

use super::key::mix;

pub const MAX_LEN: usize = 16;
/// Reading a string touches this many bytes, whatever its length.
pub const WINDOW: usize = MAX_LEN + 1;

/// The length of anything else.
const NOT_SHORT: u8 = u8::MAX;

/// By the first byte of a varlena: the length of its content.
static LENGTHS: [u8; 256] = {
    let mut lengths = [NOT_SHORT; 256];
    let mut len = 0;
    while len <= MAX_LEN {
        lengths[(len + 1) << 1 | 1] = len as u8;
        len += 1;
    }
    lengths
};

/// By length: the bits of the content.
static MASKS: [u128; 32] = {
    let mut masks = [0; 32];
    let mut len = 1;
    while len <= MAX_LEN {
        masks[len] = u128::MAX >> (8 * (MAX_LEN - len));
        len += 1;
    }
    masks
};

#[derive(Clone, Copy)]
pub struct ShortString {
    len: u8,
    /// Padded with zeros.
    content: u128,
}

impl ShortString {
    /// The varlena at an offset. One that is longer, has a four-byte header or is too near the end equals no other.
    #[inline(always)]
    pub fn read(data: &[u8], start: usize) -> Self {
        let Some([header, content @ ..]) = data.get(start..).and_then(<[u8]>::first_chunk::<WINDOW>) else {
            return Self { len: NOT_SHORT, content: 0 };
        };
        let len = LENGTHS[usize::from(*header)];
        Self { len, content: u128::from_le_bytes(*content) & MASKS[usize::from(len) % MASKS.len()] }
    }

    /// `None` if the bytes are too many.
    #[inline(always)]
    pub fn of_content(bytes: &[u8]) -> Option<Self> {
        let len = bytes.len();
        let half = |end: Option<&[u8; 4]>| end.map_or(0, |end| u128::from(u32::from_le_bytes(*end)));
        let word = |end: Option<&[u8; 8]>| end.map_or(0, |end| u128::from(u64::from_le_bytes(*end)));
        // The two ends overlap with equal bits.
        let content = match len {
            0..4 => bytes.iter().rev().fold(0, |content, byte| content << 8 | u128::from(*byte)),
            4..8 => half(bytes.first_chunk()) | half(bytes.last_chunk()) << (8 * (len - 4)),
            8..=MAX_LEN => word(bytes.first_chunk()) | word(bytes.last_chunk()) << (8 * (len - 8)),
            _ => return None,
        };
        Some(Self { len: len as u8, content })
    }

    #[inline(always)]
    pub fn hash(self) -> u64 {
        mix(mix(0, self.content as u64).wrapping_add(self.len.into()), (self.content >> 64) as u64)
    }

    #[inline(always)]
    pub fn equals(self, other: Self) -> bool {
        (self.len != NOT_SHORT) & (self.len == other.len) & (self.content == other.content)
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn stored(content: &[u8], following: u8) -> Vec<u8> {
        [&[(content.len() as u8 + 1) << 1 | 1][..], content, &[following; WINDOW]].concat()
    }

    #[test]
    fn both_constructors_agree() {
        let bytes = Vec::from_iter(1..=MAX_LEN as u8);
        for len in 0..=MAX_LEN {
            let expected = ShortString::of_content(&bytes[..len]).unwrap();
            let found = ShortString::read(&stored(&bytes[..len], 0xff), 0);
            assert!(found.equals(expected) && found.hash() == expected.hash(), "{len}");
        }
    }

    #[test]
    fn trailing_zeros_count() {
        assert!(!ShortString::read(&stored(b"a", 0), 0).equals(ShortString::read(&stored(b"a\0", 0), 0)));
    }

    #[test]
    fn other_values_equal_nothing() {
        let long = stored(&[7; MAX_LEN + 1], 0);
        let with_long_header = [&(7u32 << 2).to_le_bytes()[..], b"abc", &[0; WINDOW]].concat();
        let toast_pointer = [1, 18].repeat(WINDOW);
        for data in [&long[..], &with_long_header, &toast_pointer, &stored(b"a", 0)[..MAX_LEN]] {
            assert!(!ShortString::read(data, 0).equals(ShortString::read(data, 0)));
        }
    }
}
