//! Reads a stored vector in every way that scans, lookups and caches do, and compares it with the input.

use std::sync::{Mutex, PoisonError};

use super::super::read_singly;
use super::*;
use orochi_simd::Level;

/// The SIMD level is global, so properties take turns to set it.
static SIMD_LEVEL: Mutex<()> = Mutex::new(());

/// Buffers that are reused from one vector to the next, as in a scan.
#[derive(Default)]
pub struct Reader {
    decoder: Decoder,
    scratch: AlignedBuf,
    recycled: Vector,
}

impl Reader {
    /// Returns the decoded values.
    pub fn check(
        &mut self,
        random: &Random,
        column: ColumnType,
        entry: &VectorEntry,
        stripe: &[u8],
        input: &[Option<Vec<u8>>],
    ) -> Values {
        let mut expected = input.to_vec();
        if entry.encoding == Encoding::Decimal {
            expected.iter_mut().flatten().for_each(|value| *value = numerics::normalize(value));
        }
        let predicates = predicates::Predicates::new(random, column, input);
        predicates.check_zone(entry);

        let _guard = SIMD_LEVEL.lock().unwrap_or_else(PoisonError::into_inner);
        let levels = [Level::Baseline, Level::Avx2, Level::Avx512].into_iter().cycle().skip(random.within(0..3));
        for (selection, level) in random.selections(input.len()).iter().zip(levels) {
            orochi_simd::limit(level);
            let mut vector = self.read(column, entry, stripe);
            predicates.check_narrow(&vector, selection);
            vector.finish(selection).unwrap();
            selection.iter().for_each(|row| check_row(&vector, row, expected[row].as_deref()));
            self.recycled = vector;
        }
        orochi_simd::limit(Level::Avx512);

        // A cached vector is finished for all rows first and filtered afterwards.
        let mut vector = self.read(column, entry, stripe);
        vector.finish(&Selection::first(MAX_VECTOR_ROWS)).unwrap();
        predicates.check_narrow(&vector, &Selection::first(input.len()));
        assert!(vector.lies_within(column.order, entry.zone));
        assert_eq!(vector.decimals().is_some(), entry.encoding == Encoding::Decimal);
        assert_eq!(vector.digit_words().is_some(), entry.encoding == Encoding::Digits);
        check_whole(&vector, &expected);
        assert!(read_singly(stripe, &column, entry).unwrap() == expected, "{entry:?}");
        let decoded = (0..input.len()).map(|row| vector.get(row).map(<[u8]>::to_vec)).collect();
        self.recycled = vector;
        decoded
    }

    fn read(&mut self, column: ColumnType, entry: &VectorEntry, stripe: &[u8]) -> Vector {
        let mut recycled = std::mem::take(&mut self.recycled);
        // Values left by the previous read would hide rows that the decoder skips.
        recycled.data.prepare(recycled.data().len()).unwrap().fill(0xa5);
        recycled.decimals.iter_mut().for_each(|decimals| decimals.integers.fill(-77));
        let source = &mut MemorySource(stripe);
        read_vector(source, &column, entry, MAX_RAW, &mut self.scratch, &mut self.decoder, recycled).unwrap()
    }
}

/// The row accessors, and the raw arrays that vectorized execution reads.
fn check_row(vector: &Vector, row: usize, expected: Option<&[u8]>) {
    assert_eq!(vector.get(row), expected, "row {row}");
    assert_eq!(vector.is_null(row), expected.is_none());
    let Some(value) = expected else { return assert_eq!((vector.word(row), vector.tail(row)), (None, None)) };
    let raw = match (vector.fixed(), vector.dictionary()) {
        (Some((data, stride)), _) => {
            assert_eq!(data.as_ptr(), vector.data()[vector.base()..].as_ptr());
            &data[row * stride..]
        }
        (_, Some((codes, entries))) => &vector.data()[entries[usize::from(codes[row])] as usize..],
        _ => &vector.data()[vector.starts()[row] as usize..],
    };
    assert!(raw.starts_with(value) && vector.tail(row).unwrap().starts_with(value), "row {row}");
    let align = match vector.physical() {
        Physical::Fixed { len } => 1 << len.trailing_zeros().min(3),
        Physical::Varlena { align } if value[0] & 1 == 0 => align.into(),
        _ => 1,
    };
    assert_eq!(raw.as_ptr() as usize % align, 0, "row {row}");
    let word = matches!(vector.physical(), Physical::Fixed { len: 1 | 2 | 4 | 8 }).then(|| {
        let mut word = [if value[value.len() - 1] < 0x80 { 0 } else { 0xff }; 8];
        word[..value.len()].copy_from_slice(value);
        u64::from_le_bytes(word)
    });
    assert_eq!(vector.word(row), word, "row {row}");
}

fn check_whole(vector: &Vector, expected: &Values) {
    assert_eq!(vector.len(), expected.len());
    assert_eq!(vector.null_count(), expected.iter().filter(|value| value.is_none()).count());
    check_row(vector, expected.len(), None);
    for (row, value) in expected.iter().enumerate() {
        check_row(vector, row, value.as_deref());
        let is_null = match vector.nulls() {
            Nulls::Some(bitmap) => bitmap[row / 8] >> (row % 8) & 1 == 1,
            nulls => nulls == Nulls::All,
        };
        assert_eq!(is_null, value.is_none());
        if let (Some((integers, scale, unit)), Some(value)) = (vector.decimals(), value) {
            let shown = vector.display_scales().map_or(scale, |scales| scales[row]);
            let integer = integers[row] * unit / 10i64.pow((scale - shown).into());
            assert_eq!(numerics::numeric(integer.into(), shown), *value, "row {row}");
        }
    }
    let is_fixed = matches!(vector.physical(), Physical::Fixed { .. });
    assert_eq!(vector.fixed().is_some(), is_fixed && expected.iter().any(Option::is_some));
    let is_varlena = matches!(vector.physical(), Physical::Varlena { .. });
    assert_eq!(vector.has_compressed(), is_varlena && expected.iter().flatten().any(|value| value[0] & 3 == 2));
    assert!(vector.memory() >= vector.data().len());
}
