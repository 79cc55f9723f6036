//! Inner products of quantized vectors: 8-bit codes against 8-bit codes or 16-bit queries.

/// `i8` or `i16`.
pub trait Integer: Copy + Into<i32> {}
impl Integer for i8 {}
impl Integer for i16 {}

/// An inner product whose implementation has been chosen for this CPU.
#[derive(Debug, Clone, Copy)]
pub struct IntegerDot<T>(unsafe fn(&[T], &[u8]) -> i32);

impl<T: Integer> Default for IntegerDot<T> {
    fn default() -> Self {
        Self(match orochi_simd::level() {
            #[cfg(target_arch = "x86_64")]
            orochi_simd::Level::Avx512 => x86::avx512::<T>,
            #[cfg(target_arch = "x86_64")]
            orochi_simd::Level::Avx2 => x86::avx2::<T>,
            _ => portable::<T>,
        })
    }
}

impl<T> IntegerDot<T> {
    /// Sums over the shorter length. The bytes of `b` are signed, and the result must fit 32 bits.
    #[inline(always)]
    pub fn of(self, a: &[T], b: &[u8]) -> i32 {
        // SAFETY: `default` chose a function that this CPU supports.
        unsafe { self.0(a, b) }
    }
}

#[inline(always)]
fn portable<T: Integer>(a: &[T], b: &[u8]) -> i32 {
    a.iter().zip(b).fold(0, |sum, (a, b)| sum.wrapping_add(i32::from(*b as i8).wrapping_mul((*a).into())))
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use super::{Integer, portable};
    use std::arch::x86_64::*;

    #[target_feature(enable = "avx512f,avx512bw,avx512vl")]
    pub fn avx512<T: Integer>(a: &[T], b: &[u8]) -> i32 {
        let len = a.len().min(b.len());
        let products = |at: usize, mask: u32| {
            // SAFETY: below, `at` is less than `len` and the mask selects only elements before `len`.
            unsafe {
                let left = match size_of::<T>() {
                    1 => _mm512_cvtepi8_epi16(_mm256_maskz_loadu_epi8(mask, a.as_ptr().add(at).cast())),
                    _ => _mm512_maskz_loadu_epi16(mask, a.as_ptr().add(at).cast()),
                };
                _mm512_madd_epi16(left, _mm512_cvtepi8_epi16(_mm256_maskz_loadu_epi8(mask, b.as_ptr().add(at).cast())))
            }
        };
        let (mut sums, mut at) = (_mm512_setzero_si512(), 0);
        while at + 32 <= len {
            sums = _mm512_add_epi32(sums, products(at, u32::MAX));
            at += 32;
        }
        if at < len {
            sums = _mm512_add_epi32(sums, products(at, (1 << (len - at)) - 1));
        }
        _mm512_reduce_add_epi32(sums)
    }

    #[target_feature(enable = "avx2")]
    pub fn avx2<T: Integer>(a: &[T], b: &[u8]) -> i32 {
        let (mut sums, mut at) = (_mm256_setzero_si256(), 0);
        while at + 16 <= a.len().min(b.len()) {
            // SAFETY: both slices have 16 elements from `at`.
            let (left, right) = unsafe {
                let left = match size_of::<T>() {
                    1 => _mm256_cvtepi8_epi16(_mm_loadu_si128(a.as_ptr().add(at).cast())),
                    _ => _mm256_loadu_si256(a.as_ptr().add(at).cast()),
                };
                (left, _mm256_cvtepi8_epi16(_mm_loadu_si128(b.as_ptr().add(at).cast())))
            };
            sums = _mm256_add_epi32(sums, _mm256_madd_epi16(left, right));
            at += 16;
        }
        bytemuck::cast::<_, [i32; 8]>(sums).into_iter().fold(portable(&a[at..], &b[at..]), i32::wrapping_add)
    }
}
