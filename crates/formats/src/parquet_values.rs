//! Reads one Parquet column and writes its values according to their logical type.

use super::datums::{Cell, Vector};
use super::memory::Budget;
use super::parquet_arrow;
use super::parquet_casts::{Cast, Fallback, Physical};
use super::parquet_pages::CheckedPages;
use super::record::{MICROS, MILLIS, NANOS, RecordWriter, Tag};
use super::typed::Declared;
use parquet::basic::{ConvertedType, LogicalType, TimeUnit, Type};
use parquet::column::reader::{ColumnReader, ColumnReaderImpl, get_column_reader};
use parquet::data_type::{DataType, Int96};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::FileMetaData;
use parquet::schema::types::ColumnDescriptor;
use serde_json::value::RawValue;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The most rows decoded at once. A batch stays within one page, because its values pin their pages in memory.
const BATCH_ROWS: usize = 32;
/// Estimated memory of parsed JSON, per byte of its text.
const JSON_EXPANSION: usize = 32;
/// Converted values are cached in 2 to the power of this many slots.
const CACHE_BITS: u32 = 8;
pub const UNIX_EPOCH_JULIAN_DAY: i64 = 2_440_588;

/// A cursor over the entries of a column chunk.
pub trait Column {
    /// Skips the first rows of the chunk.
    fn skip_rows(&mut self, count: usize) -> Result<()>;
    fn is_exhausted(&mut self) -> Result<bool>;
    fn definition_level(&mut self) -> Result<i16>;
    /// 0 at the start of a row and after the last one.
    fn repetition_level(&self) -> i16;
    fn skip_null(&mut self) -> Result<()>;
    /// Writes the current value and advances.
    fn write(&mut self, out: &mut RecordWriter) -> Result<()>;
    /// Converts between 1 and `rows` values of a column that is not nested.
    fn read_datums(&mut self, rows: usize, cast: &Cast, fallback: &mut Fallback, out: &mut Vector) -> Result<()>;
}

#[derive(Clone, Copy)]
pub enum Logical {
    None,
    Unsigned,
    Decimal { scale: i64 },
    Date,
    Time { per_second: i64, is_utc: bool },
    Timestamp { per_second: i64, is_utc: bool },
    Interval,
    Duration { per_second: i64 },
    String,
    Json,
    Uuid,
    Float16,
}

impl Logical {
    /// The type of each column. Parquet has no durations, so writers store integers and note their unit in the metadata.
    pub fn of_columns(file: &FileMetaData, budget: &Budget) -> io::Result<Vec<Self>> {
        let metadata = |key: &str| {
            let entry = file.key_value_metadata().into_iter().flatten().find(|entry| entry.key == key);
            entry.and_then(|entry| entry.value.as_deref()).unwrap_or_default()
        };
        let (pandas, arrow) = (metadata("pandas"), metadata(parquet_arrow::METADATA_KEY));
        budget.check((pandas.len() + arrow.len()) * JSON_EXPANSION)?;
        let pandas: serde_json::Value = serde_json::from_str(pandas).unwrap_or_default();
        let mut durations = std::collections::HashMap::new();
        for column in pandas["columns"].as_array().into_iter().flatten() {
            let mut parts = column["numpy_type"].as_str().unwrap_or_default().split(['[', ']']);
            let per_second = match (matches!(parts.next(), Some("timedelta64" | "duration")), parts.next()) {
                (true, Some("s")) => 1,
                (true, Some("ms")) => MILLIS,
                (true, Some("us")) => MICROS,
                (true, Some("ns")) => NANOS,
                _ => continue,
            };
            durations.insert(column["field_name"].as_str().unwrap_or_default(), per_second);
        }
        let of = |column: &ColumnDescriptor| match (Self::of(column), durations.get(column.path().string().as_str())) {
            (Self::Time { per_second, .. }, Some(_)) | (Self::None, Some(&per_second)) => Self::Duration { per_second },
            (logical, _) => logical,
        };
        let (arrow, mut types) = (parquet_arrow::leaf_types(arrow).unwrap_or_default(), Vec::new());
        for field in file.schema_descr().columns().chunk_by(|a, b| a.path().parts()[0] == b.path().parts()[0]) {
            let leaves = arrow.get(&field[0].path().parts()[0]).filter(|leaves| leaves.len() == field.len());
            types.extend(field.iter().enumerate().map(|(leaf, column)| {
                // The Arrow schema comes first: a cast in pyarrow leaves the metadata of pandas stale.
                match (Self::of(column), column.physical_type(), leaves) {
                    (Self::None, Type::INT32 | Type::INT64, Some(leaves)) => leaves[leaf],
                    (_, Type::INT96, _) => Self::Timestamp {
                        per_second: NANOS,
                        is_utc: !matches!(
                            leaves.map(|leaves| leaves[leaf]),
                            Some(Self::Timestamp { is_utc: false, .. })
                        ),
                    },
                    _ => of(column),
                }
            }));
        }
        Ok(types)
    }

    pub fn declared(self, physical: Type) -> Declared {
        match (self, physical) {
            (_, Type::BOOLEAN) => Declared::Boolean,
            (_, Type::DOUBLE) => Declared::Float,
            (_, Type::FLOAT) | (Self::Float16, _) => Declared::Real,
            (Self::Timestamp { .. }, _) => Declared::Timestamp,
            (Self::None, Type::INT32 | Type::INT64) | (Self::Unsigned, _) => Declared::Integer,
            (Self::None, _) => Declared::Binary,
            (Self::Decimal { .. }, _) => Declared::Decimal,
            (Self::Date, _) => Declared::Date,
            (Self::Time { .. }, _) => Declared::Time,
            (Self::Interval, _) => Declared::Interval,
            (Self::Duration { per_second }, _) => Declared::Duration { per_second },
            (Self::String, _) => Declared::String,
            (Self::Json, _) => Declared::Json,
            (Self::Uuid, _) => Declared::Uuid,
        }
    }

    /// The name of an SQL type that can store its values.
    pub fn column_type(self, physical: Type) -> Option<&'static str> {
        match (self, physical) {
            (Self::Unsigned, Type::INT64) => Some("numeric"),
            (Self::Time { is_utc: true, .. }, _) => Some("timetz"),
            (Self::Timestamp { is_utc: false, .. }, _) => Some("timestamp"),
            _ => self.declared(physical).column_type(),
        }
    }

    fn of(column: &ColumnDescriptor) -> Self {
        use ConvertedType as Legacy;
        let per_second = |unit: &TimeUnit| match unit {
            TimeUnit::MILLIS => MILLIS,
            TimeUnit::MICROS => MICROS,
            TimeUnit::NANOS => NANOS,
        };
        match (column.logical_type_ref(), column.converted_type()) {
            (Some(LogicalType::Time(time)), _) => {
                Self::Time { per_second: per_second(&time.unit), is_utc: time.is_adjusted_to_u_t_c }
            }
            (Some(LogicalType::Timestamp(time)), _) => {
                Self::Timestamp { per_second: per_second(&time.unit), is_utc: time.is_adjusted_to_u_t_c }
            }
            (Some(LogicalType::Uuid), _) => Self::Uuid,
            (Some(LogicalType::Float16), _) => Self::Float16,
            (_, Legacy::UINT_8 | Legacy::UINT_16 | Legacy::UINT_32 | Legacy::UINT_64) => Self::Unsigned,
            (_, Legacy::DECIMAL) => Self::Decimal { scale: column.type_scale().into() },
            (_, Legacy::DATE) => Self::Date,
            (_, Legacy::TIME_MILLIS) => Self::Time { per_second: MILLIS, is_utc: true },
            (_, Legacy::TIME_MICROS) => Self::Time { per_second: MICROS, is_utc: true },
            (_, Legacy::TIMESTAMP_MILLIS) => Self::Timestamp { per_second: MILLIS, is_utc: true },
            (_, Legacy::TIMESTAMP_MICROS) => Self::Timestamp { per_second: MICROS, is_utc: true },
            (_, Legacy::INTERVAL) => Self::Interval,
            (_, Legacy::UTF8 | Legacy::ENUM) => Self::String,
            (_, Legacy::JSON) => Self::Json,
            _ => Self::None,
        }
    }

    fn write_int32(self, value: &i32, out: &mut RecordWriter) {
        match self {
            Self::Unsigned => out.integer(value.cast_unsigned()),
            Self::Date => out.date(*value),
            _ => self.write_int64(&i64::from(*value), out),
        }
    }

    fn write_int64(self, value: &i64, out: &mut RecordWriter) {
        match self {
            Self::Unsigned => out.integer(value.cast_unsigned()),
            Self::Decimal { scale } => out.decimal(&value.to_be_bytes(), scale),
            Self::Time { per_second, is_utc } => out.time(*value, per_second, is_utc),
            Self::Timestamp { per_second, is_utc } => out.timestamp(*value, per_second, is_utc),
            Self::Duration { per_second } => out.duration(*value, per_second),
            _ => out.integer(*value),
        }
    }

    /// The legacy timestamp of Spark and Hive: nanoseconds and a Julian day.
    fn write_int96(self, value: &Int96, out: &mut RecordWriter) {
        let [low, high, day] = [0, 1, 2].map(|word| i64::from(value.data()[word]));
        let is_utc = matches!(self, Self::Timestamp { is_utc: true, .. });
        out.timestamp_from_day(day - UNIX_EPOCH_JULIAN_DAY, high << 32 | low, NANOS, is_utc);
    }

    fn write_bytes(self, bytes: &[u8], out: &mut RecordWriter) {
        match (self, bytes) {
            (Self::String, _) => match std::str::from_utf8(bytes) {
                Ok(text) => out.string(text),
                Err(_) => out.fail("Parquet string is not valid UTF-8"),
            },
            (Self::Json, _) => match serde_json::from_slice::<&RawValue>(bytes) {
                Ok(json) => out.scalar(Tag::Json, json.get().as_bytes()),
                Err(error) => out.fail(&format!("invalid JSON: {error}")),
            },
            (Self::Uuid, _) => match apache_avro::Uuid::from_slice(bytes) {
                Ok(uuid) => out.uuid(uuid),
                Err(_) => out.fail("invalid UUID"),
            },
            (Self::Decimal { scale }, _) => out.decimal(bytes, scale),
            (Self::Interval, _) => out.interval(bytes),
            (Self::Float16, [low, high]) => out.float(Tag::Real, half::f16::from_le_bytes([*low, *high]).to_f64()),
            _ => out.scalar(Tag::Binary, bytes),
        }
    }
}

pub fn open(pages: CheckedPages, logical: Logical) -> Box<dyn Column> {
    use ColumnReader::*;
    let (column, rows) = (&Arc::clone(&pages.column), Arc::clone(&pages.batchable_rows));
    match get_column_reader(Arc::clone(column), Box::new(pages)) {
        BoolColumnReader(reader) => typed(reader, column, logical, rows, |_, value, out| out.boolean(*value)),
        Int32ColumnReader(reader) => typed(reader, column, logical, rows, Logical::write_int32),
        Int64ColumnReader(reader) => typed(reader, column, logical, rows, Logical::write_int64),
        Int96ColumnReader(reader) => typed(reader, column, logical, rows, Logical::write_int96),
        FloatColumnReader(reader) => typed(reader, column, logical, rows, |_, value, out| out.float(Tag::Real, *value)),
        DoubleColumnReader(reader) => {
            typed(reader, column, logical, rows, |_, value, out| out.float(Tag::Float, *value))
        }
        ByteArrayColumnReader(reader) => {
            typed(reader, column, logical, rows, |logical, value, out| logical.write_bytes(value.data(), out))
        }
        FixedLenByteArrayColumnReader(reader) => {
            typed(reader, column, logical, rows, |logical, value, out| logical.write_bytes(value.data(), out))
        }
    }
}

fn typed<T: DataType<T: Physical>>(
    reader: ColumnReaderImpl<T>,
    column: &ColumnDescriptor,
    logical: Logical,
    batchable_rows: Arc<AtomicUsize>,
    write: fn(Logical, &T::T, &mut RecordWriter),
) -> Box<dyn Column> {
    Box::new(TypedColumn {
        batchable_rows,
        reader,
        write,
        logical,
        max_definition: column.max_def_level(),
        definitions: Vec::new(),
        repetitions: Vec::new(),
        values: Vec::new(),
        entries: 0..0,
        next_value: 0,
    })
}

struct TypedColumn<T: DataType> {
    reader: ColumnReaderImpl<T>,
    write: fn(Logical, &T::T, &mut RecordWriter),
    logical: Logical,
    batchable_rows: Arc<AtomicUsize>,
    max_definition: i16,
    /// Levels of whole rows. Empty if the maximum level is 0.
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
    values: Vec<T::T>,
    /// The unconsumed levels.
    entries: std::ops::Range<usize>,
    next_value: usize,
}

impl<T: DataType<T: Physical>> TypedColumn<T> {
    /// Decodes up to `limit` rows if all entries are consumed. False at the end of the chunk.
    fn decode(&mut self, limit: usize) -> Result<bool> {
        if self.entries.is_empty() {
            let Self { reader, definitions, repetitions, values, .. } = self;
            definitions.clear();
            repetitions.clear();
            values.clear();
            let rows = self.batchable_rows.load(Relaxed).clamp(1, limit);
            let (_, _, levels) = reader.read_records(rows, Some(definitions), Some(repetitions), values)?;
            self.batchable_rows.store(self.batchable_rows.load(Relaxed).saturating_sub(rows), Relaxed);
            (self.entries, self.next_value) = (0..levels, 0);
        }
        Ok(!self.entries.is_empty())
    }

    fn advance(&mut self, expects_value: bool) -> Result<()> {
        if (self.definition_level()? == self.max_definition) != expects_value {
            return Err(ParquetError::General("inconsistent definition levels".into()));
        }
        self.entries.start += 1;
        Ok(())
    }
}

fn truncated() -> ParquetError {
    ParquetError::General("a column has fewer rows than its row group".into())
}

impl<T: DataType<T: Physical>> Column for TypedColumn<T> {
    fn skip_rows(&mut self, count: usize) -> Result<()> {
        let skipped = self.reader.skip_records(count)?;
        // The position within the page is unknown.
        self.batchable_rows.store(0, Relaxed);
        if skipped == count { Ok(()) } else { Err(truncated()) }
    }

    fn is_exhausted(&mut self) -> Result<bool> {
        Ok(!self.decode(BATCH_ROWS)?)
    }

    fn read_datums(&mut self, rows: usize, cast: &Cast, fallback: &mut Fallback, out: &mut Vector) -> Result<()> {
        if !self.decode(rows)? {
            return Err(truncated());
        }
        let (rows, values) = (rows.min(self.entries.len()), &self.values[self.next_value..]);
        let has_nulls = values.len() < self.entries.len();
        if let (Cast::Word { range, offset }, false) = (cast, has_nulls)
            && values[..rows].iter().all(|value| value.integer().is_some_and(|number| range.contains(&number)))
        {
            out.extend(values[..rows].iter().map(|value| value.integer().unwrap_or(0) - offset));
            self.entries.start += rows;
            self.next_value += rows;
            return Ok(());
        }
        let (mut values, before) = (values.iter(), out.len());
        let mut cache = [None; 1 << CACHE_BITS];
        for entry in self.entries.start..self.entries.start + rows {
            if has_nulls && self.definitions[entry] != self.max_definition {
                out.push(Cell::NULL);
                continue;
            }
            let value = values.next().ok_or_else(truncated)?;
            let identity = value.identity();
            let slot =
                &mut cache[(identity.unwrap_or(0).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - CACHE_BITS)) as usize];
            if let Some((_, cell)) = slot.filter(|(cached, _)| Some(*cached) == identity) {
                out.push(cell);
                continue;
            }
            let cell = cast.apply(value, &mut out.heap).unwrap_or_else(|| {
                (self.write)(self.logical, value, &mut fallback.record);
                fallback.convert(&mut out.heap)
            });
            *slot = identity.map(|identity| (identity, cell));
            out.push(cell);
            if out.is_full() {
                break;
            }
        }
        self.entries.start += out.len() - before;
        self.next_value = self.values.len() - values.len();
        Ok(())
    }

    fn definition_level(&mut self) -> Result<i16> {
        if self.entries.is_empty() && self.is_exhausted()? {
            return Err(truncated());
        }
        Ok(self.definitions.get(self.entries.start).copied().unwrap_or(0))
    }

    fn repetition_level(&self) -> i16 {
        self.repetitions.get(self.entries.start).copied().unwrap_or(0)
    }

    fn skip_null(&mut self) -> Result<()> {
        self.advance(false)
    }

    fn write(&mut self, out: &mut RecordWriter) -> Result<()> {
        self.advance(true)?;
        (self.write)(self.logical, self.values.get(self.next_value).ok_or_else(truncated)?, out);
        self.next_value += 1;
        Ok(())
    }
}
