//! Sixteen floats in SIMD registers, for each instruction level.

use half::f16;
use half::slice::HalfFloatSliceExt;
use std::array::from_fn;

pub const LANES: usize = 16;

/// Only the constructors are unsafe: a value proves that the CPU supports the type's instructions.
pub trait Register: Copy {
    /// # Safety
    /// The CPU must support the type's instructions.
    unsafe fn zero() -> Self;

    /// Loads [`LANES`] floats of the size of `E`, 2 or 4 bytes, at any alignment.
    ///
    /// # Safety
    /// As for [`Self::zero`], and that many bytes must be readable.
    unsafe fn load<E>(from: *const u8) -> Self;

    /// Loads fewer than [`LANES`] floats, padded with zeros.
    ///
    /// # Safety
    /// As for [`Self::zero`].
    #[inline(always)]
    unsafe fn load_tail<E>(tail: &[u8]) -> Self {
        let mut padded = [0; LANES * size_of::<f32>()];
        padded[..tail.len()].copy_from_slice(tail);
        // SAFETY: the copy holds a full register of the widest element type.
        unsafe { Self::load::<E>(padded.as_ptr()) }
    }

    fn add(self, other: Self) -> Self;
    fn sub(self, other: Self) -> Self;
    fn abs(self) -> Self;
    fn mul_add(self, factor: Self, addend: Self) -> Self;
    /// Sums the lanes by repeatedly adding the upper half to the lower.
    fn total(self) -> f32;
}

/// Left to the compiler, which uses SSE2 or NEON.
#[derive(Clone, Copy)]
pub struct Portable([f32; LANES]);

impl Register for Portable {
    #[inline(always)]
    unsafe fn zero() -> Self {
        Self([0.0; LANES])
    }
    #[inline(always)]
    unsafe fn load<E>(from: *const u8) -> Self {
        let mut lanes = [0.0; LANES];
        // SAFETY: both branches read `LANES` elements of the size of `E`.
        unsafe {
            match size_of::<E>() {
                2 => from.cast::<[f16; LANES]>().read_unaligned().convert_to_f32_slice(&mut lanes),
                _ => lanes = from.cast::<[f32; LANES]>().read_unaligned(),
            }
        }
        Self(lanes)
    }
    #[inline(always)]
    fn add(self, other: Self) -> Self {
        Self(from_fn(|lane| self.0[lane] + other.0[lane]))
    }
    #[inline(always)]
    fn sub(self, other: Self) -> Self {
        Self(from_fn(|lane| self.0[lane] - other.0[lane]))
    }
    #[inline(always)]
    fn abs(self) -> Self {
        Self(from_fn(|lane| self.0[lane].abs()))
    }
    #[inline(always)]
    fn mul_add(self, factor: Self, addend: Self) -> Self {
        Self(from_fn(|lane| match cfg!(target_arch = "x86_64") {
            true => self.0[lane] * factor.0[lane] + addend.0[lane],
            false => self.0[lane].mul_add(factor.0[lane], addend.0[lane]),
        }))
    }
    #[inline(always)]
    fn total(mut self) -> f32 {
        for width in [8, 4, 2, 1] {
            for lane in 0..width {
                self.0[lane] += self.0[lane + width];
            }
        }
        self.0[0]
    }
}

#[cfg(target_arch = "x86_64")]
pub mod x86 {
    use super::Register;
    use std::arch::x86_64::*;

    /// Defines methods that consist of register-only intrinsics.
    macro_rules! arithmetic {
        ($(fn $name:ident($this:ident $(, $argument:ident)*) -> $result:ty $body:block)*) => {$(
            #[inline(always)]
            fn $name($this $(, $argument: Self)*) -> $result {
                // SAFETY: a register exists only on a CPU that supports its instructions.
                unsafe { $body }
            }
        )*};
    }

    #[derive(Clone, Copy)]
    pub struct Avx2(__m256, __m256);

    impl Register for Avx2 {
        #[inline(always)]
        unsafe fn zero() -> Self {
            // SAFETY: all bits zero is 0.0 in every lane.
            unsafe { std::mem::zeroed() }
        }
        #[inline(always)]
        unsafe fn load<E>(from: *const u8) -> Self {
            // SAFETY: both branches read twice 8 elements of the size of `E`.
            unsafe {
                match size_of::<E>() {
                    2 => Self(
                        _mm256_cvtph_ps(_mm_loadu_si128(from.cast())),
                        _mm256_cvtph_ps(_mm_loadu_si128(from.add(16).cast())),
                    ),
                    _ => Self(_mm256_loadu_ps(from.cast()), _mm256_loadu_ps(from.add(32).cast())),
                }
            }
        }
        arithmetic! {
            fn add(self, other) -> Self { Self(_mm256_add_ps(self.0, other.0), _mm256_add_ps(self.1, other.1)) }
            fn sub(self, other) -> Self { Self(_mm256_sub_ps(self.0, other.0), _mm256_sub_ps(self.1, other.1)) }
            fn abs(self) -> Self {
                let sign = _mm256_set1_ps(-0.0);
                Self(_mm256_andnot_ps(sign, self.0), _mm256_andnot_ps(sign, self.1))
            }
            fn mul_add(self, factor, addend) -> Self {
                Self(_mm256_fmadd_ps(self.0, factor.0, addend.0), _mm256_fmadd_ps(self.1, factor.1, addend.1))
            }
            fn total(self) -> f32 {
                let eight = _mm256_add_ps(self.0, self.1);
                let four = _mm_add_ps(_mm256_castps256_ps128(eight), _mm256_extractf128_ps::<1>(eight));
                let two = _mm_add_ps(four, _mm_movehl_ps(four, four));
                _mm_cvtss_f32(_mm_add_ss(two, _mm_movehdup_ps(two)))
            }
        }
    }

    #[derive(Clone, Copy)]
    pub struct Avx512(__m512);

    impl Register for Avx512 {
        #[inline(always)]
        unsafe fn zero() -> Self {
            // SAFETY: all bits zero is 0.0 in every lane.
            unsafe { std::mem::zeroed() }
        }
        #[inline(always)]
        unsafe fn load<E>(from: *const u8) -> Self {
            // SAFETY: both branches read 16 elements of the size of `E`.
            unsafe {
                match size_of::<E>() {
                    2 => Self(_mm512_cvtph_ps(_mm256_loadu_si256(from.cast()))),
                    _ => Self(_mm512_loadu_ps(from.cast())),
                }
            }
        }
        #[inline(always)]
        unsafe fn load_tail<E>(tail: &[u8]) -> Self {
            let mask = (1 << (tail.len() / size_of::<E>())) - 1;
            // SAFETY: the mask limits the load to the elements of the slice.
            unsafe {
                match size_of::<E>() {
                    2 => Self(_mm512_cvtph_ps(_mm256_maskz_loadu_epi16(mask, tail.as_ptr().cast()))),
                    _ => Self(_mm512_maskz_loadu_ps(mask, tail.as_ptr().cast())),
                }
            }
        }
        arithmetic! {
            fn add(self, other) -> Self { Self(_mm512_add_ps(self.0, other.0)) }
            fn sub(self, other) -> Self { Self(_mm512_sub_ps(self.0, other.0)) }
            fn abs(self) -> Self { Self(_mm512_abs_ps(self.0)) }
            fn mul_add(self, factor, addend) -> Self { Self(_mm512_fmadd_ps(self.0, factor.0, addend.0)) }
            fn total(self) -> f32 { Avx2(_mm512_castps512_ps256(self.0), _mm512_extractf32x8_ps::<1>(self.0)).total() }
        }
    }
}
