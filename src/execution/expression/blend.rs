//! Merges columns that hold the values of disjoint sets of rows.

use super::datums::{VARLENA, append_aligned, owned_bytes, too_large, with_image};
use super::{MAX_RESULT_BYTES, Stop};
use hashbrown::HashMap;
use orochi_encoding::{Physical, Selection};
use orochi_kernels::batch::{Bytes, Column, Decimals, Kind, MAX_ROWS, Values, overwrite, rescaled};
use std::rc::Rc;

/// A longer value is copied only once, however many rows point to it.
const MAX_REPEATED_BYTES: usize = 256;

/// Rows in no part are NULL. The result is never a constant column, which would claim to be valid for other rows too.
pub fn blend(kind: Kind, parts: &[(Selection, Rc<Column>)], len: usize) -> Result<Rc<Column>, Stop> {
    blend_within(kind, parts, len, MAX_RESULT_BYTES)
}

pub fn blend_within(
    kind: Kind,
    parts: &[(Selection, Rc<Column>)],
    len: usize,
    max_bytes: usize,
) -> Result<Rc<Column>, Stop> {
    let parts = parts.iter().map(|(rows, column)| (rows.and_not(&column.null_rows()), &**column));
    let parts: Vec<_> = parts.filter(|(rows, _)| !rows.is_empty()).collect();
    let values = match (kind, &parts[..]) {
        (Kind::Truth, _) => Values::Truth(
            parts.iter().fold(Selection::none(), |all, (rows, column)| all.or(&rows.and(&column.true_rows()))),
        ),
        (_, [(_, only)]) if !only.same => only.values.clone(),
        (Kind::Word(_) | Kind::Float4 | Kind::Float8, _) => {
            let mut words = vec![0; len];
            for (rows, values) in parts.iter().filter_map(|(rows, column)| Some((rows, column.words()?))) {
                overwrite(&mut words, rows, values);
            }
            Values::Words(words.into())
        }
        (Kind::Numeric, _) => match blend_decimals(&parts, len) {
            Some(decimals) => Values::Decimals(decimals),
            None => Values::Bytes(blend_bytes(&parts, len, VARLENA, max_bytes)?),
        },
        (Kind::Bytes(physical), _) => Values::Bytes(blend_bytes(&parts, len, physical, max_bytes)?),
    };
    let nulls = parts.iter().fold(Selection::first(len), |nulls, (rows, _)| nulls.and_not(rows));
    Ok(Rc::new(Column { values, nulls, same: false }))
}

/// `None` if a part is not decimal, or might overflow at the common scale.
fn blend_decimals(parts: &[(Selection, &Column)], len: usize) -> Option<Decimals> {
    let scale = parts.iter().try_fold(0, |scale, (_, column)| Some(column.decimals()?.0.scale.max(scale)))?;
    let (mut integers, mut shown) = (vec![0; len], None);
    for (rows, column) in parts {
        let (decimals, values) = column.decimals()?;
        overwrite(&mut integers, rows, rescaled(decimals, values, scale)?.operand());
        if decimals.scale != scale || decimals.shown.is_some() {
            let shown = shown.get_or_insert_with(|| vec![scale; len]);
            match &decimals.shown {
                Some(own) => rows.iter().for_each(|row| shown[row] = own[column.place(row)]),
                None => rows.iter().for_each(|row| shown[row] = decimals.scale),
            }
        }
    }
    let mut decimals = Decimals::new(integers, scale);
    decimals.shown = shown;
    Some(decimals)
}

/// Constants and dictionary entries are copied once, and the result is dictionary-encoded.
fn blend_bytes(
    parts: &[(Selection, &Column)],
    len: usize,
    physical: Physical,
    max_bytes: usize,
) -> Result<Bytes, Stop> {
    let (mut data, mut starts, mut codes, mut long_values) = (Vec::new(), Vec::new(), vec![0; len], HashMap::new());
    let mut add = |image: &[u8]| {
        let next = starts.len() as u16;
        let code =
            if image.len() > MAX_REPEATED_BYTES { *long_values.entry(image.as_ptr()).or_insert(next) } else { next };
        if code == next {
            if data.len() > max_bytes {
                return Err(Stop::TooLarge);
            }
            starts.push(append_aligned(&mut data, image).ok_or_else(too_large)?);
        }
        Ok(code)
    };
    for (rows, column) in parts {
        if column.same {
            let code = with_image(column, 0, &mut add)?;
            rows.iter().for_each(|row| codes[row] = code);
        } else if let Some(bytes @ Bytes { codes: Some(own), .. }) = column.bytes() {
            let mut recoded = [0; MAX_ROWS];
            for entry in bytes.used_entries(rows).iter() {
                recoded[entry] = add(bytes.value(entry))?;
            }
            rows.iter().for_each(|row| codes[row] = recoded[usize::from(own[row])]);
        } else {
            for row in rows.iter() {
                codes[row] = with_image(column, row, &mut add)?;
            }
        }
    }
    if starts.is_empty() {
        return Ok(owned_bytes(&data, &vec![0; len], physical)?);
    }
    Ok(Bytes { codes: Some(codes.into()), ..owned_bytes(&data, &starts, physical)? })
}
