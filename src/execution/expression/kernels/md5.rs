//! `md5` (RFC 1321), as used for surrogate keys. For short strings, PostgreSQL spends most of its time setting up OpenSSL.

use super::{Kernel, kernel};
use crate::pg::pg_sys;

pub fn of_function(function: u32) -> Option<Kernel> {
    if function != pg_sys::F_MD5_TEXT {
        return None;
    }
    let sines: [u32; 64] = std::array::from_fn(|step| ((step as f64 + 1.0).sin().abs() * 2f64.powi(32)) as u32);
    let mut is_first = true;
    kernel(move |arguments| {
        let texts = arguments.strings(0)?;
        arguments.map_strings(|row, output| {
            // PostgreSQL gets the first row, so that it fails where FIPS mode forbids MD5.
            if std::mem::take(&mut is_first) { None } else { output.push(&digest(texts.get(row), &sines)) }
        })
    })
}

fn digest(text: &[u8], sines: &[u32; 64]) -> [u8; 32] {
    let (mut state, mut tail) = ([0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476], [0; 128]);
    let (blocks, rest) = text.as_chunks::<64>();
    let end = (rest.len() + 9).next_multiple_of(64);
    tail[..rest.len()].copy_from_slice(rest);
    tail[rest.len()] = 0x80;
    tail[end - 8..end].copy_from_slice(&(text.len() as u64 * 8).to_le_bytes());
    for block in blocks.iter().chain(tail[..end].as_chunks().0) {
        let input = |first: usize, offset: usize, stride: usize| {
            move |step: usize| {
                u32::from_le_bytes(block.as_chunks().0[(offset + step * stride) % 16]).wrapping_add(sines[first + step])
            }
        };
        let mut next = round(state, [7, 12, 17, 22], input(0, 0, 1), |b, c, d| b & c | !b & d);
        next = round(next, [5, 9, 14, 20], input(16, 1, 5), |b, c, d| b & d | c & !d);
        next = round(next, [4, 11, 16, 23], input(32, 5, 3), |b, c, d| b ^ c ^ d);
        next = round(next, [6, 10, 15, 21], input(48, 0, 7), |b, c, d| c ^ (b | !d));
        state = std::array::from_fn(|index| state[index].wrapping_add(next[index]));
    }
    std::array::from_fn(|digit| b"0123456789abcdef"[(state[digit / 8] >> (4 * ((digit % 8) ^ 1)) & 15) as usize])
}

#[inline(always)]
fn round(
    mut state: [u32; 4],
    shifts: [u32; 4],
    input: impl Fn(usize) -> u32,
    mix: impl Fn(u32, u32, u32) -> u32,
) -> [u32; 4] {
    for step in 0..16 {
        let [a, b, c, d] = state;
        state = [
            d,
            a.wrapping_add(input(step)).wrapping_add(mix(b, c, d)).rotate_left(shifts[step % 4]).wrapping_add(b),
            b,
            c,
        ];
    }
    state
}
