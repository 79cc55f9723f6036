//! Runtime SIMD dispatch.
//!
//! A kernel is a plain loop over slices. [`kernel!`] compiles it once per [`Level`] and dispatches on the CPU's
//! features, capped by `orochi.simd_level`. All levels give identical results.

pub mod masked;

use std::sync::atomic::{AtomicU8, Ordering};

/// Sets of instructions, from the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// What every processor of the architecture has. On x86-64 that includes SSE2.
    Baseline,
    /// AVX2, with the bit manipulation that came with it, FMA and F16C.
    Avx2,
    /// AVX-512: F, BW, CD, DQ and VL.
    Avx512,
}

impl Level {
    /// As in `orochi.simd_level`.
    pub fn name(self) -> &'static str {
        match self {
            Level::Baseline => "baseline",
            Level::Avx2 => "avx2",
            Level::Avx512 => "avx512",
        }
    }
}

/// The level at which kernels run now; [`UNKNOWN`] until the first asks.
static CURRENT: AtomicU8 = AtomicU8::new(UNKNOWN);
const UNKNOWN: u8 = u8::MAX;

/// The most that the processor, and the operating system that saves its registers, can do.
#[cfg(target_arch = "x86_64")]
fn detect() -> Level {
    let avx2 = is_x86_feature_detected!("avx2")
        && is_x86_feature_detected!("bmi1")
        && is_x86_feature_detected!("bmi2")
        && is_x86_feature_detected!("lzcnt")
        && is_x86_feature_detected!("popcnt")
        && is_x86_feature_detected!("fma")
        && is_x86_feature_detected!("f16c");
    let avx512 = is_x86_feature_detected!("avx512f")
        && is_x86_feature_detected!("avx512bw")
        && is_x86_feature_detected!("avx512cd")
        && is_x86_feature_detected!("avx512dq")
        && is_x86_feature_detected!("avx512vl");
    match (avx2, avx512) {
        (true, true) => Level::Avx512,
        (true, false) => Level::Avx2,
        (false, _) => Level::Baseline,
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn detect() -> Level {
    Level::Baseline
}

/// The level at which kernels run now.
#[inline]
pub fn level() -> Level {
    match CURRENT.load(Ordering::Relaxed) {
        0 => Level::Baseline,
        1 => Level::Avx2,
        2 => Level::Avx512,
        _ => limit(Level::Avx512),
    }
}

/// Whether kernels multiply and add with one instruction. [`f64::mul_add`] is slow elsewhere, and kernels have to do without.
pub fn has_fma() -> bool {
    cfg!(not(target_arch = "x86_64")) || level() >= Level::Avx2
}

/// Sets the level to the best that the processor has, but not above `most`.
pub fn limit(most: Level) -> Level {
    let level = detect().min(most);
    CURRENT.store(level as u8, Ordering::Relaxed);
    level
}

/// Starts loading bytes into the CPU cache.
#[inline(always)]
pub fn prefetch(bytes: &[u8]) {
    bytes.chunks(64).for_each(|line| prefetch_line(line.as_ptr()));
}

/// Starts loading one cache line. Any address is allowed.
#[inline(always)]
#[cfg_attr(not(target_arch = "x86_64"), expect(unused_variables))]
pub fn prefetch_line(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: SSE is part of x86-64, and a prefetch never faults.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) };
    }
}

/// The bits of 64 values' conditions, that of the first in the lowest.
#[inline(always)]
pub fn bits<T>(values: &[T; 64], holds: impl Fn(&T) -> bool) -> u64 {
    // The portable form is vectorized with 64-bit lanes, whatever the size of the values.
    #[cfg(target_arch = "x86_64")]
    if size_of::<T>() < 8 {
        use std::arch::x86_64::{_mm_loadu_si128, _mm_movemask_epi8};
        let (mut masks, mut word) = ([0i8; 64], 0);
        for index in 0..64 {
            masks[index] = -i8::from(holds(&values[index]));
        }
        for part in 0..4 {
            // SAFETY: SSE2 is part of x86-64, and the 16 bytes are within `masks`.
            let signs = unsafe { _mm_movemask_epi8(_mm_loadu_si128(masks.as_ptr().add(part * 16).cast())) };
            word |= u64::from(signs as u16) << (part * 16);
        }
        return word;
    }
    values.iter().enumerate().fold(0, |word, (bit, value)| word | u64::from(holds(value)) << bit)
}

/// A bit for each lane that equals `value`, the first lane in the lowest.
#[inline(always)]
pub fn equal_lanes(lanes: &[u32; 8], value: u32) -> u32 {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: SSE2 is part of x86-64, and each unaligned load reads four of the eight lanes.
    unsafe {
        use std::arch::x86_64::{_mm_castsi128_ps, _mm_cmpeq_epi32, _mm_loadu_si128, _mm_movemask_ps, _mm_set1_epi32};
        let half = |first| {
            let equal =
                _mm_cmpeq_epi32(_mm_loadu_si128(lanes.as_ptr().add(first).cast()), _mm_set1_epi32(value as i32));
            _mm_movemask_ps(_mm_castsi128_ps(equal)) as u32
        };
        half(0) | half(4) << 4
    }
    #[cfg(not(target_arch = "x86_64"))]
    lanes.iter().enumerate().fold(0, |bits, (bit, lane)| bits | u32::from(*lane == value) << bit)
}

/// Collects values inside a kernel. `Iterator::collect` is not inlined, so its loop would be compiled for the baseline.
#[inline(always)]
pub fn collect<T>(values: impl ExactSizeIterator<Item = T>) -> Vec<T> {
    let mut list = Vec::with_capacity(values.len());
    let mut len = 0;
    for (slot, value) in list.spare_capacity_mut().iter_mut().zip(values) {
        slot.write(value);
        len += 1;
    }
    // SAFETY: the loop initialized the first `len` slots of the spare capacity.
    unsafe { list.set_len(len) };
    list
}

/// Starts loading an element of a slice. The index may be out of bounds.
#[inline(always)]
pub fn prefetch_element<T>(values: &[T], index: usize) {
    prefetch_line(values.as_ptr().wrapping_add(index).cast());
}

/// Makes a function once for each [`Level`].
///
/// What the body calls has to be inlined to be compiled for the level: small generic functions, closures and iterators are.
#[macro_export]
macro_rules! kernel {
    (
        $(#[$meta:meta])*
        $vis:vis fn $name:ident $(<$($generic:ident: $bound:path),*>)? ($($arg:ident: $type:ty),* $(,)?) $(-> $result:ty)? $body:block
    ) => {
        $(#[$meta])*
        $vis fn $name $(<$($generic: $bound),*>)? ($($arg: $type),*) $(-> $result)? {
            #[inline(always)]
            fn baseline $(<$($generic: $bound),*>)? ($($arg: $type),*) $(-> $result)? $body

            #[cfg(target_arch = "x86_64")]
            #[target_feature(enable = "avx2,bmi1,bmi2,lzcnt,popcnt,fma")]
            fn avx2 $(<$($generic: $bound),*>)? ($($arg: $type),*) $(-> $result)? {
                baseline($($arg),*)
            }

            #[cfg(target_arch = "x86_64")]
            #[target_feature(enable = "avx512f,avx512bw,avx512cd,avx512dq,avx512vl,avx2,bmi1,bmi2,lzcnt,popcnt,fma")]
            fn avx512 $(<$($generic: $bound),*>)? ($($arg: $type),*) $(-> $result)? {
                baseline($($arg),*)
            }

            match $crate::level() {
                // SAFETY: `level()` returns this only if the CPU has the features that `avx512` enables.
                #[cfg(target_arch = "x86_64")]
                $crate::Level::Avx512 => unsafe { avx512($($arg),*) },
                // SAFETY: `level()` returns this only if the CPU has the features that `avx2` enables.
                #[cfg(target_arch = "x86_64")]
                $crate::Level::Avx2 => unsafe { avx2($($arg),*) },
                _ => baseline($($arg),*),
            }
        }
    };
}
