//! Copies a decoded vector of variable-length values to bytes and back, for a cache in shared memory. This is not a stored format.

use super::vector::Vector;
use crate::types::Physical;

/// The row count, the null count, the compression flag, and the size of each part.
type Header = [usize; 8];

fn parts(vector: &Vector) -> [&[u8]; 5] {
    use bytemuck::cast_slice;
    [cast_slice(&vector.starts), cast_slice(&vector.entries), cast_slice(&vector.codes), &vector.nulls, vector.data()]
}

/// The size of a vector's image.
pub fn len(vector: &Vector) -> usize {
    size_of::<Header>() + parts(vector).iter().map(|part| part.len()).sum::<usize>()
}

/// Fills [`len`] bytes. The vector must not consist of decimals.
pub fn write(vector: &Vector, mut out: &mut [u8]) {
    let [starts, entries, codes, nulls, data] = parts(vector).map(<[u8]>::len);
    let header: Header =
        [vector.rows, vector.null_count, vector.compressed.into(), starts, entries, codes, nulls, data];
    for part in [bytemuck::bytes_of(&header)].into_iter().chain(parts(vector)) {
        let (target, rest) = out.split_at_mut(part.len());
        target.copy_from_slice(part);
        out = rest;
    }
}

/// Overwrites a vector from an aligned image, reusing its memory. `None` if an allocation fails.
pub fn read(mut image: &[u8], physical: Physical, vector: &mut Vector) -> Option<()> {
    fn assign<T: bytemuck::Pod>(list: &mut Vec<T>, bytes: &[u8]) -> Option<()> {
        let values = bytemuck::try_cast_slice(bytes).ok()?;
        list.clear();
        list.try_reserve(values.len()).ok().map(|()| list.extend_from_slice(values))
    }
    let header: Header = bytemuck::pod_read_unaligned(image.split_off(..size_of::<Header>())?);
    let [rows, null_count, compressed, starts, entries, codes, nulls, data] = header;
    assign(&mut vector.starts, image.split_off(..starts)?)?;
    assign(&mut vector.entries, image.split_off(..entries)?)?;
    assign(&mut vector.codes, image.split_off(..codes)?)?;
    assign(&mut vector.nulls, image.split_off(..nulls)?)?;
    vector.data.prepare(data).ok()?.copy_from_slice(image.get(..data)?);
    (vector.physical, vector.rows, vector.null_count) = (physical, rows, null_count);
    vector.is_moderate = false;
    vector.row_words = None;
    (vector.base, vector.compressed, vector.decimals) = (0, compressed != 0, None);
    Some(())
}
