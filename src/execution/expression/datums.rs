//! Conversion between datums and batch columns.

use super::decimal_list::DecimalList;
use crate::columnar::stripe::columns;
use crate::pg::catalog::types::TypeLayout;
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::types::varlena::needs_detoasting;
use orochi_encoding::{AlignedBuf, Decimal, EncodingError, Physical, Selection, value_at};
use orochi_kernels::batch::{Bytes, Column, Decimals, Kind, Memory, Values};
use std::rc::Rc;

/// The layout of `text`, `numeric` and `jsonb`.
pub const VARLENA: Physical = Physical::Varlena { align: 4 };

/// The type itself, unless it is a domain.
pub fn base_type(type_oid: Oid) -> Oid {
    if catalog::is_builtin(type_oid) { type_oid } else { catalog::base_type(type_oid) }
}

/// How values of a type are held in columns. `None` for pseudo-types and C strings, which no column of a table has.
pub fn kind_of(type_oid: Oid) -> Option<Kind> {
    let base = base_type(type_oid);
    Some(match BuiltinType::of(base) {
        Some(BuiltinType::Bool) => Kind::Truth,
        Some(BuiltinType::Float4) => Kind::Float4,
        Some(BuiltinType::Float8) => Kind::Float8,
        Some(BuiltinType::Numeric) => Kind::Numeric,
        // The planner asks for each column of each path, so the most common types avoid the catalog.
        Some(BuiltinType::Int4 | BuiltinType::Date) => Kind::Word(4),
        Some(BuiltinType::Int8 | BuiltinType::Timestamp | BuiltinType::TimestampTz) => Kind::Word(8),
        Some(BuiltinType::Text) => Kind::Bytes(VARLENA),
        _ => match TypeLayout::of(base) {
            TypeLayout { len: len @ (1 | 2 | 4 | 8), by_value: true, .. } => Kind::Word(len as u8),
            TypeLayout { len: len @ (1.. | -1), by_value: false, align } => {
                Kind::Bytes(columns::stored_type(len, align, type_oid).physical)
            }
            _ => return None,
        },
    })
}

pub fn kinds_of(expressions: &[NodeRef]) -> Vec<Option<Kind>> {
    expressions.iter().map(|expression| kind_of(expression.result_type())).collect()
}

/// Values of a column as PostgreSQL's functions take them. They point into the column or into this.
pub struct Datums {
    /// One for each row, or a single one.
    values: Vec<Datum>,
    same: bool,
    _numerics: Vec<[u64; 2]>,
}

impl Datums {
    /// The values of rows of a column. Those of other rows and of NULLs are unspecified.
    pub fn new(column: &Column, rows: &Selection, len: usize) -> Self {
        let mut numerics = Vec::new();
        let zero = Datum::from(0usize);
        if column.same {
            let mut values = vec![zero];
            if !column.is_null(0) {
                values[0] = datum(column, 0, &mut numerics);
            }
            return Self { values, same: true, _numerics: numerics };
        }
        if let Values::Truth(truth) = &column.values {
            let value = |row| Datum::from(usize::from(truth.contains(row)));
            return Self { values: (0..len).map(value).collect(), same: false, _numerics: numerics };
        }
        if let Values::Words(words) = &column.values {
            return Self {
                values: words.iter().map(|word| Datum::from(*word)).collect(),
                same: false,
                _numerics: numerics,
            };
        }
        if let Values::Bytes(bytes) = &column.values {
            let (data, starts) = (bytes.memory.as_slice().as_ptr(), &bytes.starts[..]);
            let pointer = |start: &u32| Datum::from(data.wrapping_add(*start as usize));
            let values = match bytes.codes.as_deref() {
                Some(codes) => codes.iter().map(|code| starts.get(usize::from(*code)).map_or(zero, pointer)).collect(),
                None => starts.iter().map(pointer).collect(),
            };
            return Self { values, same: false, _numerics: numerics };
        }
        let (mut values, wanted) = (vec![zero; len], rows.and_not(&column.null_rows()));
        if matches!(column.values, Values::Decimals(_)) {
            // Values point into the list, which must not move any more.
            numerics.reserve_exact(rows.count());
        }
        for row in wanted.iter() {
            if let Some(value) = values.get_mut(row) {
                *value = datum(column, row, &mut numerics);
            }
        }
        Self { values, same: false, _numerics: numerics }
    }

    /// The value of a row.
    #[inline]
    pub fn get(&self, row: usize) -> Datum {
        self.values.get(if self.same { 0 } else { row }).copied().unwrap_or(Datum::from(0usize))
    }
}

const _: () = assert!(Decimal::MAX_LEN <= 16);

fn datum(column: &Column, row: usize, numerics: &mut Vec<[u64; 2]>) -> Datum {
    let place = column.place(row);
    match &column.values {
        Values::Words(words) => Datum::from(words.get(place).copied().unwrap_or(0)),
        Values::Truth(truth) => Datum::from(usize::from(truth.contains(place))),
        Values::Bytes(bytes) => Datum::from(bytes.tail(bytes.entry(place)).as_ptr()),
        Values::Decimals(decimals) => {
            let mut image = [0; Decimal::MAX_LEN];
            decimals.decimal(place).render(&mut image);
            let mut words = [[0; 8]; 2];
            words.as_flattened_mut().iter_mut().zip(image).for_each(|(to, from)| *to = from);
            numerics.push(words.map(u64::from_le_bytes));
            numerics.last().map_or(Datum::from(0usize), |numeric| Datum::from(numeric.as_ptr()))
        }
    }
}

/// Collects PostgreSQL's values into a column.
pub struct Gatherer {
    kind: Kind,
    rows: usize,
    nulls: Selection,
    truth: Selection,
    words: Vec<i64>,
    bytes: Vec<u8>,
    starts: Vec<u32>,
    /// Numerics, for as long as all are small.
    decimals: Option<DecimalList>,
    /// Compressed values and pointers into TOAST tables are copied as they are.
    pub keeps_toasted: bool,
}

impl Gatherer {
    pub fn new(kind: Kind) -> Self {
        let nulls = Selection::none();
        let decimals = (kind == Kind::Numeric).then(DecimalList::default);
        Self {
            kind,
            rows: 0,
            nulls,
            truth: nulls,
            words: Vec::new(),
            bytes: Vec::new(),
            starts: Vec::new(),
            decimals,
            keeps_toasted: false,
        }
    }

    /// With room for the fixed-size parts of this many rows.
    pub fn with_capacity(kind: Kind, rows: usize) -> Self {
        let mut gatherer = Self::new(kind);
        match &mut gatherer.decimals {
            Some(decimals) => decimals.reserve(rows),
            None if matches!(kind, Kind::Bytes(_)) => gatherer.starts.reserve(rows),
            None => gatherer.words.reserve(rows),
        }
        gatherer
    }

    /// Appends a value. `None` is for NULL and for unselected rows.
    ///
    /// # Safety
    /// `value` must have the gatherer's kind.
    pub unsafe fn push(&mut self, value: Option<Datum>) -> Result<(), OrochiError> {
        let row = self.rows;
        self.rows += 1;
        let Some(value) = value else {
            self.nulls.insert(row);
            match &mut self.decimals {
                Some(decimals) => decimals.push_null(),
                None => {
                    self.words.push(0);
                    self.starts.push(0);
                }
            }
            return Ok(());
        };
        let word = value.value() as i64;
        match self.kind {
            Kind::Truth if word as u8 != 0 => self.truth.insert(row),
            Kind::Truth => {}
            // The unused part of a datum is not always that of the sign.
            Kind::Word(1) => self.words.push((word as i8).into()),
            Kind::Word(2) => self.words.push((word as i16).into()),
            Kind::Word(4) | Kind::Float4 => self.words.push((word as i32).into()),
            Kind::Word(_) | Kind::Float8 => self.words.push(word),
            // SAFETY: a value of this kind points to a numeric.
            Kind::Numeric => unsafe { self.push_bytes(value, Physical::Varlena { align: 4 })? },
            // SAFETY: a value of this kind points to data with this layout.
            Kind::Bytes(physical) => unsafe { self.push_bytes(value, physical)? },
        }
        Ok(())
    }

    /// Appends a placeholder for an unselected row. Only for `Kind::Bytes`.
    pub fn push_null(&mut self) {
        self.nulls.insert(self.rows);
        self.rows += 1;
        self.starts.push(0);
    }

    /// Adds the text of the next row, which has no header yet.
    pub fn push_text(&mut self, text: &[u8]) -> Result<(), OrochiError> {
        let long = u32::try_from(text.len() + 4).ok().filter(|len| *len < 1 << 30).ok_or_else(too_large)?;
        match u8::try_from(text.len() + 1).ok().filter(|short| *short < 1 << 7) {
            Some(short) => self.push_image(&[short << 1 | 1])?,
            None => self.push_image(&(long << 2).to_le_bytes())?,
        }
        self.bytes.try_reserve(text.len()).map_err(|_| too_large())?;
        self.bytes.extend_from_slice(text);
        Ok(())
    }

    /// Adds NULLs until there are this many rows.
    #[inline]
    pub fn pad(&mut self, rows: usize) {
        if self.rows < rows {
            self.push_nulls(rows - self.rows);
        }
    }

    fn push_nulls(&mut self, count: usize) {
        (self.rows..self.rows + count).for_each(|row| self.nulls.insert(row));
        self.rows += count;
        match &mut self.decimals {
            Some(decimals) => decimals.push_nulls(count),
            None if matches!(self.kind, Kind::Numeric | Kind::Bytes(_)) => {
                self.starts.resize(self.starts.len() + count, 0)
            }
            None => self.words.resize(self.words.len() + count, 0),
        }
    }

    /// # Safety
    /// As for [`Self::push`].
    unsafe fn push_bytes(&mut self, value: Datum, physical: Physical) -> Result<(), OrochiError> {
        // SAFETY: the value has the layout `physical`. Only a detoasted copy is freed, after it was appended.
        unsafe {
            if let Physical::Fixed { len } = physical {
                return self.append(values::pointed_bytes(value, len as i16));
            }
            if self.keeps_toasted
                && let Some(image) = value_at(physical, values::pointed_bytes(value, -1))
            {
                return self.append(image);
            }
            let stored = value.cast_mut_ptr();
            let plain = if needs_detoasting(value) { pg_sys::pg_detoast_datum_packed(stored) } else { stored };
            let appended = self.append(values::pointed_bytes(Datum::from(plain), -1));
            if plain != stored {
                pg_sys::pfree(plain.cast());
            }
            appended
        }
    }

    /// Appends a value in its heap tuple format.
    #[inline(always)]
    pub fn push_stored(&mut self, value: &[u8]) -> Result<(), OrochiError> {
        if !matches!(self.kind, Kind::Word(_) | Kind::Float4 | Kind::Float8) {
            return self.push_stored_bytes(value);
        }
        let word = match *value {
            [byte] => i64::from(byte as i8),
            [a, b] => i16::from_le_bytes([a, b]).into(),
            [a, b, c, d] => i32::from_le_bytes([a, b, c, d]).into(),
            _ => value.first_chunk().map_or(0, |word| i64::from_le_bytes(*word)),
        };
        self.rows += 1;
        self.words.push(word);
        Ok(())
    }

    /// For the kinds that are not held as words.
    fn push_stored_bytes(&mut self, value: &[u8]) -> Result<(), OrochiError> {
        match (self.kind, value) {
            (Kind::Truth, _) => {
                if value != [0] {
                    self.truth.insert(self.rows);
                }
                self.rows += 1;
                Ok(())
            }
            (Kind::Numeric | Kind::Bytes(Physical::Varlena { .. }), [header, ..])
                if header & 3 == 2 || *header == 1 =>
            {
                self.push_toasted(value)
            }
            _ => self.push_image(value),
        }
    }

    /// For a varlena whose header marks it as compressed, or as a TOAST pointer.
    #[cold]
    fn push_toasted(&mut self, value: &[u8]) -> Result<(), OrochiError> {
        let mut aligned = AlignedBuf::new();
        aligned.prepare(value.len()).map_err(|_: EncodingError| too_large())?.copy_from_slice(value);
        // SAFETY: the copy is a whole, aligned varlena, and outlives the call.
        unsafe { self.push(Some(Datum::from(aligned.as_slice().as_ptr()))) }
    }

    /// Appends the bytes of a pass-by-reference value.
    pub fn push_image(&mut self, image: &[u8]) -> Result<(), OrochiError> {
        self.rows += 1;
        self.append(image)
    }

    fn append(&mut self, value: &[u8]) -> Result<(), OrochiError> {
        if let Some(decimals) = &mut self.decimals {
            // Separate calls keep the result in registers.
            if let Some(decimal) = Decimal::parse_small(value) {
                decimals.push(decimal);
                return Ok(());
            }
            if let Some(decimal) = Decimal::parse(value) {
                decimals.push(decimal);
                return Ok(());
            }
            self.hold_numerics()?;
        }
        self.starts.push(append_aligned(&mut self.bytes, value).ok_or_else(too_large)?);
        Ok(())
    }

    /// Holds numerics as bytes from now on.
    fn hold_numerics(&mut self) -> Result<(), OrochiError> {
        for (row, decimal) in self.decimals.take().unwrap_or_default().iter().enumerate() {
            if self.nulls.contains(row) {
                self.starts.push(0);
                continue;
            }
            let mut image = [0; Decimal::MAX_LEN];
            let len = decimal.render(&mut image);
            self.append(image.get(..len).unwrap_or_default())?;
        }
        Ok(())
    }

    /// Bytes that the values take.
    pub fn memory(&self) -> usize {
        self.bytes.len()
    }

    /// The column.
    pub fn finish(mut self) -> Result<Column, OrochiError> {
        let values = match self.kind {
            Kind::Truth => Values::Truth(self.truth),
            Kind::Word(_) | Kind::Float4 | Kind::Float8 => Values::Words(self.words.into()),
            Kind::Numeric => match self.decimals.as_mut().and_then(DecimalList::take) {
                Some(decimals) => Values::Decimals(decimals),
                None => {
                    self.hold_numerics()?;
                    Values::Bytes(self.held(Physical::Varlena { align: 4 })?)
                }
            },
            Kind::Bytes(physical) => Values::Bytes(self.held(physical)?),
        };
        Ok(Column { values, nulls: self.nulls, same: false })
    }

    /// The one value for all rows.
    pub fn finish_same(self) -> Result<Column, OrochiError> {
        Ok(Column { same: true, ..self.finish()? })
    }

    fn held(&self, physical: Physical) -> Result<Bytes, OrochiError> {
        owned_bytes(&self.bytes, &self.starts, physical)
    }
}

/// Decimals with one scale, and the scale that each had, if these differ. `None` if one gets too large.
pub fn align_scales(found: &[Option<Decimal>], scale: u8) -> Option<Decimals> {
    let aligned = |decimal: &Option<Decimal>| match decimal {
        None => Some(0),
        Some(decimal) if decimal.scale == scale => Some(decimal.value),
        Some(decimal) => decimal.value.checked_mul(10i64.checked_pow((scale - decimal.scale).into())?),
    };
    let integers = found.iter().map(aligned).collect::<Option<Vec<i64>>>()?;
    let mut decimals = Decimals::new(integers, scale);
    if found.iter().flatten().any(|decimal| decimal.scale != scale) {
        decimals.shown = Some(found.iter().map(|decimal| decimal.map_or(scale, |decimal| decimal.scale)).collect());
    }
    Some(decimals)
}

pub fn too_large() -> OrochiError {
    OrochiError::OutOfMemory { detail: "Failed while allocating the values of a batch.".into() }
}

/// Appends a maximally aligned value, and returns its offset. `None` if the allocation fails.
#[inline]
pub fn append_aligned(data: &mut Vec<u8>, value: &[u8]) -> Option<u32> {
    let start = data.len().next_multiple_of(8);
    data.try_reserve(value.len() + 8).ok()?;
    data.extend_from_slice(&[0; 8]);
    data.truncate(start);
    data.extend_from_slice(value);
    u32::try_from(start).ok()
}

/// Copies values into aligned memory.
pub fn owned_bytes(data: &[u8], starts: &[u32], physical: Physical) -> Result<Bytes, OrochiError> {
    let mut buffer = AlignedBuf::new();
    buffer.prepare(data.len()).map_err(|_: EncodingError| too_large())?.copy_from_slice(data);
    Ok(Bytes { memory: Rc::new(Memory::Own(buffer)), physical, starts: starts.into(), codes: None })
}

/// Converts the datums of a type that is passed by value.
pub fn by_value(kind: Kind, datums: Vec<i64>) -> Values {
    let unused_bits = match kind {
        Kind::Truth => {
            let mut truth = Selection::first(datums.len());
            truth.keep(&datums, |datum| *datum as u8 != 0);
            return Values::Truth(truth);
        }
        Kind::Word(bytes @ ..8) => 64 - 8 * bytes,
        Kind::Float4 => 32,
        _ => return Values::Words(datums.into()),
    };
    Values::Words(orochi_kernels::batch::each(&datums, |datum| datum << unused_bits >> unused_bits).into())
}

/// Passes on a row's value in PostgreSQL's format, for a type that is passed by reference.
#[inline]
pub fn with_image<T>(column: &Column, row: usize, receive: impl FnOnce(&[u8]) -> T) -> T {
    let (place, mut image) = (column.place(row), [0; Decimal::MAX_LEN]);
    receive(match &column.values {
        Values::Bytes(bytes) => bytes.value(bytes.entry(place)),
        Values::Decimals(decimals) => {
            let len = decimals.decimal(place).render(&mut image);
            &image[..len]
        }
        Values::Words(_) | Values::Truth(_) => &[],
    })
}
