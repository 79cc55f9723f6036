//! A build-side column shared by parallel workers.

use super::{ALIGN, Cells, Interner, MAX_ENTRIES, Sealed, Stored, StoredValues, Strings};
use crate::aggregate::{Equality, OutOfMemory, Reader};
use crate::batch::{Kind, Memory};
use crate::join::shared_build::BlockLayout;
use crate::shared_block::Block;
use orochi_encoding::{Decimal, Physical};
use std::rc::Rc;

/// How the values of one or of all processes are held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Truth,
    Words,
    /// Numerics of this scale.
    Decimals(u8),
    /// Bytes, with a dictionary.
    Coded,
    /// Bytes, without one.
    Plain,
}

/// Bytes that a decimal takes where others are no decimals, or of another scale.
const DECIMAL: usize = Decimal::MAX_LEN.next_multiple_of(ALIGN);

/// What a process has.
#[derive(Debug)]
struct Share {
    rows: usize,
    form: Form,
    nulls: bool,
    has_mixed_scales: bool,
    /// Of the decimals, or of the lengths of other values.
    bounds: (i64, i64),
    /// Bytes of the values, and where the entries of the dictionary begin among them.
    bytes: usize,
    entries: Vec<u32>,
}

/// What all have, and where it lies.
#[derive(Debug)]
pub struct CommonColumn {
    kind: Kind,
    shares: Vec<Share>,
    own: Option<usize>,
    form: Option<Form>,
    nulls: Option<usize>,
    shown: Option<usize>,
    values: usize,
    bytes: usize,
}

impl Stored {
    fn form(&self) -> Form {
        match &self.held {
            StoredValues::Truth(_) => Form::Truth,
            StoredValues::Words(_) => Form::Words,
            StoredValues::Decimals(decimals) => Form::Decimals(decimals.scale),
            StoredValues::Bytes(texts) if texts.is_coded() => Form::Coded,
            StoredValues::Bytes(_) => Form::Plain,
        }
    }

    /// Says how the rows are held.
    pub fn describe(&self, out: &mut Vec<u8>) {
        let (form, scale) = match self.form() {
            Form::Truth => (0, 0),
            Form::Words => (1, 0),
            Form::Decimals(scale) => (2, scale),
            Form::Coded => (3, 0),
            Form::Plain => (4, 0),
        };
        out.extend([
            form,
            scale,
            u8::from(!self.nulls.is_empty()),
            u8::from(matches!(&self.held, StoredValues::Decimals(held) if !held.shown.is_empty())),
        ]);
        let (bounds, bytes, entries) = match &self.held {
            StoredValues::Decimals(decimals) => ((decimals.low, decimals.high), 0, &[][..]),
            StoredValues::Bytes(texts) if texts.is_coded() => {
                ((0, texts.widest as i64), texts.bytes.len(), &texts.starts[..])
            }
            StoredValues::Bytes(texts) => ((0, texts.widest as i64), texts.bytes.len(), &[][..]),
            _ => ((0, 0), 0, &[][..]),
        };
        for word in [bounds.0, bounds.1, bytes as i64, entries.len() as i64] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        entries.iter().for_each(|entry| out.extend_from_slice(&entry.to_le_bytes()));
    }
}

impl CommonColumn {
    pub fn new(kind: Kind) -> Self {
        Self { kind, shares: Vec::new(), own: None, form: None, nulls: None, shown: None, values: 0, bytes: 0 }
    }

    /// Adds what [`Stored::describe`] said of so many rows.
    pub fn add(&mut self, reader: &mut Reader<'_>, rows: usize, own: bool) -> Option<()> {
        let [form, scale, nulls, mixed] = reader.array()?;
        let form = match form {
            0 => Form::Truth,
            1 => Form::Words,
            2 => Form::Decimals(scale),
            3 => Form::Coded,
            _ => Form::Plain,
        };
        let bounds = (reader.word()?, reader.word()?);
        let (bytes, count) = (reader.word()? as usize, reader.word()? as usize);
        let entries = (0..count).map(|_| reader.array().map(u32::from_le_bytes)).collect::<Option<_>>()?;
        if own {
            self.own = Some(self.shares.len());
        }
        self.shares.push(Share { rows, form, nulls: nulls == 1, has_mixed_scales: mixed == 1, bounds, bytes, entries });
        Some(())
    }

    /// The form that all rows can have.
    fn common_form(&self) -> Option<Form> {
        let mut forms = self.shares.iter().filter(|share| share.rows > 0).map(|share| share.form);
        let first = forms.next()?;
        let entries: usize = self.shares.iter().map(|share| share.entries.len()).sum();
        let same = forms.all(|form| form == first) && (first != Form::Coded || entries <= MAX_ENTRIES);
        Some(if same { first } else { Form::Plain })
    }

    /// Finds places for so many rows.
    pub fn arrange(&mut self, rows: usize, room: &mut BlockLayout) -> Result<(), OutOfMemory> {
        self.form = self.common_form();
        if self.shares.iter().any(|share| share.nulls) {
            self.nulls = Some(room.take::<bool>(rows)?);
        }
        if self.shares.iter().any(|share| share.has_mixed_scales) {
            self.shown = Some(room.take::<u8>(rows)?);
        }
        self.values = match self.form {
            None => return Ok(()),
            Some(Form::Truth) => room.take::<bool>(rows)?,
            Some(Form::Words | Form::Decimals(_)) => room.take::<i64>(rows)?,
            Some(Form::Coded) => room.take::<u16>(rows)?,
            Some(Form::Plain) => room.take::<u32>(rows)?,
        };
        if self.holds_bytes() {
            let bytes: usize = self.shares.iter().map(Share::room).sum();
            u32::try_from(bytes).map_err(|_| OutOfMemory)?;
            self.bytes = room.take::<u8>(bytes)?;
        }
        Ok(())
    }

    fn holds_bytes(&self) -> bool {
        matches!(self.form, Some(Form::Coded | Form::Plain))
    }

    /// Copies this process's rows. `None` if they do not fit.
    pub fn copy(&self, column: &Stored, block: Block) -> Option<()> {
        let (Some(own), Some(form)) = (self.own, self.form) else { return Some(()) };
        let before = self.shares.get(..own)?;
        let first: usize = before.iter().map(|share| share.rows).sum();
        let null = |row: usize| column.nulls.get(row).copied().unwrap_or(false);
        let rows = self.shares.get(own)?.rows;
        if let Some(at) = self.nulls {
            block.write(at + first, (0..rows).map(null)).then_some(())?;
        }
        let written = match (&column.held, form) {
            _ if rows == 0 => true,
            (StoredValues::Truth(values), Form::Truth) => block.write(self.values + first, values.iter().copied()),
            (StoredValues::Words(words), Form::Words) => block.write(self.values + first * 8, words.iter().copied()),
            (StoredValues::Decimals(decimals), Form::Decimals(_)) => {
                block.write(self.values + first * 8, decimals.integers.iter().copied())
                    && self
                        .shown
                        .is_none_or(|at| block.write(at + first, (0..rows).map(|row| decimals.shown_scale(row))))
            }
            (StoredValues::Decimals(decimals), Form::Plain) => {
                let base: usize = before.iter().map(Share::room).sum();
                let start = |row: usize| (base + row * DECIMAL) as u32;
                let image = |row: usize| {
                    let (mut image, mut place) = ([0; Decimal::MAX_LEN], [0; DECIMAL]);
                    let len = decimals.decimal(row).render(&mut image);
                    place.iter_mut().zip(image.iter().take(len)).for_each(|(to, from)| *to = *from);
                    place
                };
                block.write(self.values + first * 4, (0..rows).map(start))
                    && block.write(self.bytes + base, (0..rows).map(image))
            }
            (StoredValues::Bytes(texts), form) => {
                let base: usize = before.iter().map(Share::room).sum();
                let entries: usize = before.iter().map(|share| share.entries.len()).sum();
                let start = |start: &u32| start + base as u32;
                let values = match (&texts.codes, form) {
                    (Some((_, codes)), Form::Coded) => {
                        block.write(self.values + first * 2, codes.iter().map(|code| code + entries as u16))
                    }
                    (Some((_, codes)), _) => {
                        let entry = |code: &u16| texts.starts.get(usize::from(*code)).map_or(base as u32, start);
                        block.write(self.values + first * 4, codes.iter().map(entry))
                    }
                    (None, _) => block.write(self.values + first * 4, texts.starts.iter().map(start)),
                };
                values && block.write(self.bytes + base, texts.bytes.iter().copied())
            }
            _ => false,
        };
        written.then_some(())
    }

    /// The rows of all, so many.
    pub fn open(self, rows: usize, block: Block) -> Option<Stored> {
        let Some(form) = self.form else { return Some(Stored::new(self.kind)) };
        let nulls = match self.nulls {
            Some(at) => block.read::<bool>(at, rows)?.into(),
            None => Cells::default(),
        };
        let mut sealed = None;
        let held = match form {
            Form::Truth => StoredValues::Truth(block.read(self.values, rows)?.into()),
            Form::Words => StoredValues::Words(block.read(self.values, rows)?.into()),
            Form::Decimals(scale) => {
                let shares = self.shares.iter().filter(|share| share.rows > 0).map(|share| share.bounds);
                let (low, high) = shares.fold((0, 0), |(low, high), share| (low.min(share.0), high.max(share.1)));
                let shown = match self.shown {
                    Some(at) => block.read::<u8>(at, rows)?.into(),
                    None => Cells::default(),
                };
                StoredValues::Decimals(super::Numbers {
                    shown,
                    integers: block.read(self.values, rows)?.into(),
                    scale,
                    low,
                    high,
                })
            }
            Form::Coded | Form::Plain => {
                let (starts, codes) = match form {
                    Form::Coded => (
                        Cells::default(),
                        Some((Interner::new(Equality::Whole), block.read(self.values, rows)?.into())),
                    ),
                    _ => (block.read(self.values, rows)?.into(), None),
                };
                let bytes = self.shares.iter().map(Share::room).sum();
                let memory = Rc::new(Memory::Common(block.read(self.bytes, bytes)?));
                sealed = Some(Sealed { memory, entries: self.entries(form) });
                let lengths = self.shares.iter().filter(|share| matches!(share.form, Form::Coded | Form::Plain));
                let widest = lengths.map(|share| share.bounds.1 as usize).max().unwrap_or(0);
                StoredValues::Bytes(Strings {
                    physical: physical_of(self.kind),
                    widest,
                    bytes: Vec::new(),
                    starts,
                    codes,
                })
            }
        };
        Some(Stored { held, rows, nulls, sealed })
    }

    /// Where the entries of all dictionaries begin.
    fn entries(&self, form: Form) -> Rc<[u32]> {
        if form != Form::Coded {
            return Rc::new([]);
        }
        let (mut found, mut base) = (Vec::new(), 0);
        for share in &self.shares {
            found.extend(share.entries.iter().map(|start| start + base as u32));
            base += share.room();
        }
        // Rows that are NULL have an entry, too.
        if found.is_empty() { Rc::new([0]) } else { found.into() }
    }
}

impl Share {
    /// Bytes that the values take among those of all.
    fn room(&self) -> usize {
        match self.form {
            Form::Decimals(_) => self.rows * DECIMAL,
            _ => self.bytes.next_multiple_of(ALIGN),
        }
    }
}

/// How values lie in memory.
fn physical_of(kind: Kind) -> Physical {
    match kind {
        Kind::Bytes(physical) => physical,
        _ => Physical::Varlena { align: 4 },
    }
}
