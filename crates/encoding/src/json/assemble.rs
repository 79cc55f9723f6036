//! Rebuilds `jsonb` values from residuals and subcolumns.

use super::format::{append, append_varlena, malformed};
use super::{Json, KeyPath, MAX_DEPTH, MAX_SHREDDED_BYTES, Type, ValueKind};
use crate::bytes::{align_up, reserve};
use crate::decoded::values::varlena_content;
use crate::types::{MAX_SHORT_CONTENT, Physical};
use crate::{Decimal, Nulls, Result, Selection, Vector};
use std::rc::Rc;

/// A decoded vector of a subcolumn. It need not be finished.
type Values = (ValueKind, Rc<Vector>);

/// The values at a path for some rows; NULL if a document has none. Other rows are unspecified.
///
/// `subcolumns` has an element for each subcolumn of the column. The values of those that are `None` become JSON's null.
pub fn assemble(
    residuals: &Vector,
    subcolumns: &[Option<Values>],
    path: &KeyPath,
    rows: &Selection,
    recycled: Vector,
) -> Result<Vector> {
    let (keys, limit) = (Vec::from_iter(path.keys()), residuals.data().len() + 2 * MAX_SHREDDED_BYTES);
    let write = |residual: &[u8], row, out: &mut Vec<u8>| {
        let mut root = varlena_content(residual).and_then(Json::root).ok_or_else(malformed)?;
        if root.object().is_some() {
            root.r#type = Type::Residual;
        }
        let found = keys.iter().try_fold(root, |json, key| json.object()?.get(key));
        found.map(|json| append_jsonb(out, |out| Row { subcolumns, row, limit }.append(json, 0, out))).transpose()
    };
    if residuals.dictionary().is_some() && subcolumns.iter().flatten().all(|(_, values)| values.is_all_null()) {
        return map_entries(residuals, recycled, |residual, out| write(residual, 0, out));
    }
    build(residuals.len(), rows, recycled, |row, out| {
        residuals.tail(row).map_or(Ok(None), |residual| write(residual, row, out))
    })
}

/// The values of one path's subcolumns as `jsonb`, for some of `len` rows.
pub fn merge(subcolumns: &[Values], len: usize, rows: &Selection) -> Result<Rc<Vector>> {
    let merged = match subcolumns {
        [(ValueKind::Jsonb, values)] => return Ok(values.clone()),
        [(kind, values)] if values.dictionary().is_some() => map_entries(values, Vector::default(), |value, out| {
            append_jsonb(out, |out| append_stored(*kind, value, out)).map(Some)
        }),
        _ => build(len, rows, Vector::default(), |row, out| {
            let found = subcolumns.iter().find(|(_, values)| !values.is_null(row));
            found.map(|values| append_jsonb(out, |out| append_moved(values, row, out))).transpose()
        }),
    };
    merged.map(Rc::new)
}

struct Row<'a> {
    subcolumns: &'a [Option<Values>],
    row: usize,
    /// Only corrupt residuals expand to more bytes.
    limit: usize,
}

impl Row<'_> {
    #[inline(always)]
    fn append(&self, json: Json<'_>, depth: usize, out: &mut Vec<u8>) -> Result<Type> {
        match json.r#type {
            Type::Moved => {
                let number = json.data.first_chunk().map(|number| usize::from(u16::from_le_bytes(*number)));
                let values = number.and_then(|number| self.subcolumns.get(number)).filter(|_| out.len() <= self.limit);
                values
                    .ok_or_else(malformed)?
                    .as_ref()
                    .map_or(Ok(Type::Null), |values| append_moved(values, self.row, out))
            }
            Type::Residual => self.append_object(json, depth, out).map(|()| Type::Container),
            _ => json.append_to(out),
        }
    }

    fn append_object(&self, json: Json<'_>, depth: usize, out: &mut Vec<u8>) -> Result<()> {
        let object = json.object().filter(|_| depth <= MAX_DEPTH).ok_or_else(malformed)?;
        object.rewrite(out, |value, out| self.append(value, depth + 1, out))
    }
}

#[inline(always)]
fn append_moved((kind, values): &Values, row: usize, out: &mut Vec<u8>) -> Result<Type> {
    let Some(decimals) = values.decimals.as_ref().filter(|_| !values.is_null(row)) else {
        return append_stored(*kind, values.tail(row).ok_or_else(malformed)?, out);
    };
    let mut numeric = [0; Decimal::MAX_LEN];
    let len = decimals.decimal(decimals.integers[row], row).render(&mut numeric);
    append(out, &numeric, true)?;
    out.truncate(out.len() - numeric.len() + len);
    Ok(Type::Number)
}

#[inline(always)]
fn append_stored(kind: ValueKind, value: &[u8], out: &mut Vec<u8>) -> Result<Type> {
    let content = varlena_content(value).ok_or_else(malformed)?;
    match kind {
        ValueKind::Text => append(out, content, false).map(|()| Type::String),
        ValueKind::Number => append_varlena(out, |out| append(out, content, false)).map(|()| Type::Number),
        ValueKind::Jsonb => Json::root(content).ok_or_else(malformed)?.append_to(out),
    }
}

/// Appends a `jsonb` value around what `write` appends, and returns its offset. A short value gets a short header, as in a heap.
#[inline(always)]
fn append_jsonb(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> Result<Type>) -> Result<usize> {
    // Space for the headers of a varlena and of a scalar.
    append(out, &[0; 12], true)?;
    let mut start = out.len();
    let r#type = write(out)?;
    if r#type != Type::Container {
        let header = Json { r#type, data: &out[start..] }.scalar_header();
        start -= header.len();
        out[start..][..header.len()].copy_from_slice(&header);
    }
    let len = out.len() - start;
    if len <= MAX_SHORT_CONTENT {
        out[start - 1] = (len as u8 + 1) << 1 | 1;
        return Ok(start - 1);
    }
    out[start - 4..start].copy_from_slice(&((len as u32 + 4) << 2).to_le_bytes());
    Ok(start - 4)
}

/// A vector of the values that `write` appends for some rows. It returns a value's offset, or `None` for NULL.
fn build(
    len: usize,
    rows: &Selection,
    recycled: Vector,
    mut write: impl FnMut(usize, &mut Vec<u8>) -> Result<Option<usize>>,
) -> Result<Vector> {
    let (mut data, mut starts, mut nulls) = (recycled.data, Vec::new(), Selection::first(len));
    reserve(&mut starts, len)?;
    data.rebuild(|out| {
        // Kernels may process dictionary entries that no row uses, so every offset must lead to a value.
        starts.resize(len, append_jsonb(out, |_| Ok(Type::Null))? as u32);
        for row in rows.and(&Selection::first(len)).iter() {
            if let Some(start) = write(row, out)? {
                starts[row] = start as u32;
                nulls.remove(row);
            }
        }
        Ok(())
    })?;
    Ok(with_nulls(
        Vector { physical: Physical::Varlena { align: 4 }, rows: len, data, starts, ..Vector::default() },
        &nulls,
    ))
}

/// Like [`build`], but transforms each entry of a dictionary once.
fn map_entries(
    source: &Vector,
    recycled: Vector,
    mut write: impl FnMut(&[u8], &mut Vec<u8>) -> Result<Option<usize>>,
) -> Result<Vector> {
    let count = source.entries.len();
    let mut mapped = build(count, &Selection::first(count), recycled, |entry, out| {
        write(&source.data()[source.entries[entry] as usize..], out)
    })?;
    let mut nulls = Selection::first(source.rows).with_codes(&source.codes, &Selection::from_bytes(&mapped.nulls));
    if let Nulls::Some(bitmap) = source.nulls() {
        nulls = nulls.or(&Selection::from_bytes(bitmap));
    }
    let entries = std::mem::take(&mut mapped.starts);
    Ok(with_nulls(Vector { rows: source.rows, codes: source.codes.clone(), entries, ..mapped }, &nulls))
}

fn with_nulls(vector: Vector, nulls: &Selection) -> Vector {
    let bitmap = &bytemuck::bytes_of(nulls.words())[..align_up(vector.rows.div_ceil(8), 8)];
    Vector { null_count: nulls.count(), nulls: bitmap.to_vec(), ..vector }
}
