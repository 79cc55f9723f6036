//! Hashes of integers and floats, without branches so that loops over them are vectorized. Free of PostgreSQL.

use orochi_simd::kernel;

/// The lowest bit, on which no estimate depends, says whether the value was hashed differently in version 1 sketches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash(pub u64);

impl Hash {
    #[inline(always)]
    pub fn original(bits: u64) -> Self {
        Self(bits & !1)
    }

    pub fn revised_bytes(bytes: &[u8], seed: u64) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64_with_seed(bytes, seed) | 1)
    }

    #[inline(always)]
    pub fn is_revised(self) -> bool {
        self.0 & 1 != 0
    }
}

/// Bob Jenkins's lookup3 for a key of 4 or 8 bytes, with PostgreSQL's initial state.
#[inline(always)]
fn lookup3(len: u32, key: u64) -> Hash {
    let step = |x: u32, y: u32, by: u32| (x ^ y).wrapping_sub(y.rotate_left(by));
    let c = 0x9e37_79b9 + 3_923_095 + len;
    let (a, b) = (c.wrapping_add(key as u32), c.wrapping_add((key >> 32) as u32));
    let c = step(c, b, 14);
    let a = step(a, c, 11);
    let b = step(b, a, 25);
    let c = step(c, b, 16);
    let a = step(a, c, 4);
    let b = step(b, a, 14);
    Hash::original(u64::from(b) << 32 | u64::from(step(c, b, 24)))
}

/// PostgreSQL's hash within the range of `integer`, and SplitMix64 beyond it.
#[inline(always)]
pub fn integer(value: i64) -> Hash {
    let mixed = (value as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    let narrow = lookup3(4, (value as u32).into());
    if i64::from(value as i32) == value { narrow } else { Hash((mixed ^ mixed >> 31) | 1) }
}

/// PostgreSQL's hash of the `double precision` with these bits.
#[inline(always)]
pub fn float(bits: i64) -> Hash {
    let value = f64::from_bits(bits as u64);
    let hash = lookup3(8, if value.is_nan() { 0x7ff8 << 48 } else { bits as u64 });
    if value == 0.0 { Hash(0) } else { hash }
}

kernel! {
    pub fn hash_integers(values: &[i64], hashes: &mut [i64]) {
        for (hash, value) in hashes.iter_mut().zip(values) {
            *hash = integer(*value).0 as i64;
        }
    }
}

kernel! {
    pub fn hash_floats(values: &[i64], hashes: &mut [i64]) {
        for (hash, value) in hashes.iter_mut().zip(values) {
            *hash = float(*value).0 as i64;
        }
    }
}
