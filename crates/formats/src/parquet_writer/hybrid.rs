//! The hybrid of run-length encoding and bit-packing, for levels and dictionary indexes.

/// Values are packed or repeated in whole blocks. A multiple of 8.
const BLOCK: usize = 64;
/// Other writers limit a packed run to 504 values, and readers size their buffers accordingly.
const MAX_PACKED_BLOCKS: usize = 7;

/// The width of values up to `max`.
pub fn bit_width(max: usize) -> usize {
    max.max(1).ilog2() as usize + 1
}

pub fn encode<T: Copy + Eq + Into<u16>>(mut values: &[T], bits: usize, out: &mut Vec<u8>) {
    let is_constant = |block: &[T]| block[1..] == block[..block.len() - 1];
    while let Some(&first) = values.first() {
        let blocks = || values.chunks(BLOCK);
        let mut length: usize =
            blocks().take_while(|block| block[0] == first && is_constant(block)).map(<[T]>::len).sum();
        if length > 0 {
            varint(length << 1, out);
            out.extend_from_slice(&first.into().to_le_bytes()[..bits.div_ceil(8)]);
        } else {
            length = blocks().take(MAX_PACKED_BLOCKS).take_while(|block| !is_constant(block)).map(<[T]>::len).sum();
            varint(length.div_ceil(8) << 1 | 1, out);
            for group in values[..length].chunks(8) {
                let packed =
                    group.iter().rev().fold(0, |packed, value| packed << (bits % 32) | u128::from((*value).into()));
                out.extend_from_slice(&packed.to_le_bytes());
                out.truncate(out.len() - size_of::<u128>() + bits);
            }
        }
        values = &values[length..];
    }
}

/// Without bit-packing, the result is the same for all widths up to 8 bits.
pub fn encode_runs(values: &[u8], out: &mut Vec<u8>) {
    for run in values.chunk_by(|a, b| a == b) {
        varint(run.len() << 1, out);
        out.push(run[0]);
    }
}

fn varint(mut value: usize, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
