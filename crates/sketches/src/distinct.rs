//! HyperLogLog++ (Heule, Nunkesser and Hall, 2013), and its stored format.
//!
//! The format: version, precision, representation and, from version 2 on, flags. A sparse sketch continues with its ascending codes as
//! varint deltas, a dense one with 6-bit registers, five to a little-endian word.

use super::bytes::{Input, Malformed};
use super::estimator;
use crate::hash::Hash;
use hashbrown::HashSet;

/// 2^14 registers give a standard error of 0.8 %, and a stored size of at most 13 kB.
pub const DEFAULT_PRECISION: u8 = 14;
pub const PRECISIONS: std::ops::RangeInclusive<u8> = 4..=18;

const VERSION: u8 = 2;
const SPARSE: u8 = 0;
const DENSE: u8 = 1;
/// Flag: a version 1 sketch has been merged in.
const HAS_VERSION_1: u8 = 1;
/// Flag: a value has been added that version 1 hashed differently.
const HAS_REVISED: u8 = 2;
/// The paper's p'.
pub(crate) const SPARSE_PRECISION: u8 = 25;
const REGISTERS_PER_WORD: usize = 5;
const MAX_VARINT_LEN: usize = 5;

/// Estimates the number of distinct hashes.
#[derive(Clone, Debug, PartialEq)]
pub struct Distinct {
    precision: u8,
    flags: u8,
    /// Empty once the sketch is dense.
    codes: HashSet<u32>,
    /// Empty while it is sparse.
    registers: Vec<u8>,
}

/// The register of a hash, and the position of its first 1 among the remaining bits.
#[inline(always)]
fn split(hash: u64, precision: u8) -> (usize, u8) {
    ((hash >> (64 - precision)) as usize, (hash << precision | 1 << (precision - 1)).leading_zeros() as u8 + 1)
}

fn encode(hash: u64, precision: u8) -> u32 {
    let (index, rank) = split(hash, SPARSE_PRECISION);
    match index.trailing_zeros() >= u32::from(SPARSE_PRECISION - precision) {
        true => (index as u32) << 7 | u32::from(rank) << 1 | 1,
        false => (index as u32) << 1,
    }
}

/// An unrevised hash that has this code.
fn decode(code: u32) -> u64 {
    let (code, rest) = (u64::from(code), 64 - SPARSE_PRECISION);
    Hash::original(if code & 1 == 1 { code >> 7 << rest | 1 << rest >> (code >> 1 & 0x3f) } else { code >> 1 << rest })
        .0
}

impl Distinct {
    /// `precision` must be one of [`PRECISIONS`].
    pub fn new(precision: u8) -> Self {
        Self { precision, flags: 0, codes: HashSet::new(), registers: Vec::new() }
    }

    /// Allocated bytes, roughly.
    #[inline]
    pub fn memory(&self) -> usize {
        self.codes.capacity() * 6 + self.registers.len()
    }

    /// Takes the bits of [`Hash`]es.
    #[inline]
    pub fn add(&mut self, mut hashes: &[u64]) {
        if Hash(hashes.iter().fold(0, |all, hash| all | hash)).is_revised() {
            self.flags |= HAS_REVISED;
        }
        while let ([], [hash, rest @ ..]) = (&self.registers[..], hashes) {
            let code = encode(*hash, self.precision);
            if !self.codes.contains(&code) {
                self.insert(code);
            }
            hashes = rest;
        }
        let (registers, precision) = (&mut self.registers[..], self.precision);
        for hash in hashes {
            let (index, rank) = split(*hash, precision);
            if registers[index] < rank {
                registers[index] = rank;
            }
        }
    }

    fn insert(&mut self, code: u32) {
        self.codes.insert(code);
        if self.codes.len() == self.codes.capacity() {
            self.choose_representation();
        }
    }

    /// The stored size beyond which registers are smaller than codes.
    fn sparse_limit(&self) -> usize {
        (4 << self.precision) / REGISTERS_PER_WORD
    }

    fn choose_representation(&mut self) {
        if self.codes.len() * MAX_VARINT_LEN > self.sparse_limit() && self.packed_codes().len() > self.sparse_limit() {
            self.make_dense();
        }
    }

    fn make_dense(&mut self) {
        self.registers.resize(1 << self.precision, 0);
        std::mem::take(&mut self.codes).into_iter().for_each(|code| self.add(&[decode(code)]));
    }

    /// Whether the same value may be in both sketches with different hashes.
    pub fn may_count_twice(&self, other: &Self) -> bool {
        [(self, other), (other, self)]
            .iter()
            .any(|(old, new)| old.flags & HAS_VERSION_1 != 0 && new.flags & HAS_REVISED != 0)
    }

    /// Returns false, and changes nothing, if the precisions differ.
    #[must_use]
    pub fn merge(&mut self, other: &Self) -> bool {
        if self.precision != other.precision {
            return false;
        }
        self.flags |= other.flags;
        other.codes.iter().for_each(|code| self.add(&[decode(*code)]));
        if !other.registers.is_empty() {
            self.make_dense();
            self.registers.iter_mut().zip(&other.registers).for_each(|(ours, theirs)| *ours = *theirs.max(ours));
        }
        true
    }

    pub fn count(&mut self) -> Result<i64, Malformed> {
        self.choose_representation();
        let estimate = match self.registers.is_empty() {
            true => estimator::sparse(self.codes.len()),
            false => estimator::dense(self.precision, &self.registers)?,
        };
        Ok(estimate.round().max(0.0) as i64)
    }

    fn packed_codes(&self) -> Vec<u8> {
        let mut codes: Vec<u32> = self.codes.iter().copied().collect();
        codes.sort_unstable();
        let (mut bytes, mut previous) = (Vec::new(), 0);
        for code in codes {
            let mut delta = code - std::mem::replace(&mut previous, code);
            while delta >= 0x80 {
                bytes.push(delta as u8 | 0x80);
                delta >>= 7;
            }
            bytes.push(delta as u8);
        }
        bytes
    }

    fn packed_registers(&self) -> impl Iterator<Item = u32> {
        self.registers
            .chunks(REGISTERS_PER_WORD)
            .map(|ranks| ranks.iter().rfold(0, |word, rank| word << 6 | u32::from(*rank)))
    }

    /// The stored format, which does not depend on the order of the values.
    pub fn stored(&mut self) -> Vec<u8> {
        self.choose_representation();
        let mut bytes =
            vec![VERSION, self.precision, if self.registers.is_empty() { SPARSE } else { DENSE }, self.flags];
        bytes.extend(self.packed_codes());
        bytes.extend(self.packed_registers().flat_map(u32::to_le_bytes));
        bytes
    }

    /// Reads and validates any version of the stored format.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut input = Input(bytes);
        let [version, precision, representation] = input.take()?;
        let [flags] = match version {
            1 => [HAS_VERSION_1],
            VERSION => input.take()?,
            _ => return Err(Malformed("written by a later version of Orochi")),
        };
        if !PRECISIONS.contains(&precision) {
            return Err(Malformed("precision is not between 4 and 18"));
        }
        let mut sketch = Self { flags, ..Self::new(precision) };
        match (representation, flags & !(HAS_VERSION_1 | HAS_REVISED)) {
            (SPARSE, 0) => sketch.read_codes(input.0).ok_or(Malformed("invalid sparse codes"))?,
            (DENSE, 0) => sketch.read_registers(input.0).ok_or(Malformed("invalid registers"))?,
            _ => return Err(Malformed("invalid header")),
        }
        Ok(sketch)
    }

    fn read_codes(&mut self, bytes: &[u8]) -> Option<()> {
        if bytes.len() > self.sparse_limit() + 8 || bytes.last().is_some_and(|byte| *byte >= 0x80) {
            return None;
        }
        let mut code = 0u32;
        self.codes.reserve(bytes.len() / 2);
        for varint in bytes.split_inclusive(|byte| *byte < 0x80) {
            let delta = varint.iter().rfold(0u64, |delta, byte| delta << 7 | u64::from(byte & 0x7f));
            code = code.checked_add(delta.try_into().ok()?)?;
            let is_possible = match code & 1 {
                1 => (1..=u32::from(65 - SPARSE_PRECISION)).contains(&(code >> 1 & 0x3f)),
                _ => code < 2 << SPARSE_PRECISION,
            };
            if !is_possible || varint.len() > MAX_VARINT_LEN || !self.codes.insert(code) {
                return None;
            }
        }
        Some(())
    }

    fn read_registers(&mut self, bytes: &[u8]) -> Option<()> {
        let count = 1 << self.precision;
        let words = bytes.as_chunks().0.iter().map(|word| u32::from_le_bytes(*word));
        let ranks = words.clone().flat_map(|word| [0, 6, 12, 18, 24].map(|shift| (word >> shift & 0x3f) as u8));
        self.registers = ranks.take(count).collect();
        let is_valid = bytes.len() == 4 * count.div_ceil(REGISTERS_PER_WORD)
            && self.registers.iter().all(|rank| *rank <= 65 - self.precision)
            && self.packed_registers().eq(words);
        is_valid.then_some(())
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use proptest::prelude::*;

    fn hash(value: u64) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&value.to_le_bytes())
    }

    fn of(values: impl IntoIterator<Item = u64>, precision: u8) -> Distinct {
        let mut made = Distinct::new(precision);
        values.into_iter().for_each(|value| made.add(&[hash(value)]));
        made
    }

    #[test]
    fn counts_are_close() {
        for n in [0, 1, 10, 1_000, 20_000, 300_000] {
            let found = of((0..n).chain(0..n / 2), DEFAULT_PRECISION).count().unwrap() as u64;
            assert!(found.abs_diff(n) as f64 <= 0.03 * n as f64, "{found} for {n}");
        }
    }

    #[test]
    fn stored_sketches_go_on() {
        for n in [0u64, 1, 100, 5_000, 100_000] {
            let mut sketch = of(0..n, 12);
            let bytes = sketch.stored();
            assert_eq!(bytes, of((0..n).rev(), 12).stored(), "the order of {n} values shows");
            let mut read = Distinct::from_bytes(&bytes).unwrap();
            assert_eq!((read.count(), read.stored()), (sketch.count(), bytes));
            assert!(read.merge(&of(n / 2..2 * n, 12)));
            assert_eq!(read.count(), of(0..2 * n, 12).count(), "{n}");
        }
        assert!(!of(0..9, 12).merge(&of(0..9, 13)));
    }

    /// Version 1 sketches were built by the crate.
    #[test]
    fn estimates_equal_those_of_version_1() {
        use hyperloglogplus::{HyperLogLog, HyperLogLogPlus};
        use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let dense = PRECISIONS.map(|precision| (precision, 3 << precision >> 1));
        for (precision, count) in
            dense.chain([(4, 3), (4, 500), (10, 2_000), (14, 5_000), (14, 7_000), (14, 60_000), (18, 9_000)])
        {
            let mut theirs = HyperLogLogPlus::<u64, _>::new(precision, hasher.clone()).unwrap();
            let mut ours = Distinct::new(precision);
            for value in 0u64..count {
                theirs.insert(&value);
                ours.add(&[hasher.hash_one(value)]);
            }
            assert_eq!(ours.count(), Ok(theirs.count().round() as i64));
        }
    }

    proptest! {
        /// Whatever the bytes are, reading them, counting and merging ends without a panic.
        #[test]
        fn any_bytes_are_safe(kind in 0u8..3, precision in 3u8..20, rest in prop::collection::vec(any::<u8>(), 0..120), flips in prop::collection::vec((0usize..14_000, any::<u8>()), 0..4)) {
            let mut made = vec![VERSION, precision, kind, 0];
            made.extend(rest);
            let mut real = of(0..20_000, 14).stored();
            for (place, byte) in flips {
                let len = real.len();
                real[place % len] = byte;
            }
            for bytes in [made, real] {
                if let Ok(mut read) = Distinct::from_bytes(&bytes) {
                    let other = of(0..100_000, read.precision);
                    read.count().unwrap();
                    prop_assert!(read.merge(&other));
                    read.add(&[hash(1)]);
                    read.count().unwrap();
                }
            }
        }
    }
}
