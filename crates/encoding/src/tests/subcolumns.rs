//! Shredded `jsonb` documents are reassembled byte for byte.

use super::*;
use crate::json::{KeyPath, Type, assemble};
use std::rc::Rc;

const ROWS: usize = 2500;

/// An object in PostgreSQL's format, with keys of one byte.
fn object(members: &[(u8, Type, Vec<u8>)]) -> Vec<u8> {
    let mut data = Vec::from_iter(members.iter().map(|member| member.0));
    let mut words = vec![0x2000_0000 | members.len() as u32, 0x8000_0001];
    words.resize(1 + members.len(), 1);
    for (_, r#type, value) in members {
        let start = data.len();
        if matches!(r#type, Type::Number | Type::Container) {
            data.resize(start.next_multiple_of(4), 0);
        }
        data.extend(value);
        words.push((*r#type as u32) << 28 | (data.len() - start) as u32);
    }
    words.iter().flat_map(|word| word.to_le_bytes()).chain(data).collect()
}

/// The scales differ, and in the last vector the numbers do not fit a common one.
fn number(row: usize) -> Decimal {
    Decimal { value: row as i64 * 35 - 9000, scale: if row == ROWS - 2 { 16 } else { (row % 4) as u8 } }
}

fn document(row: usize) -> Option<Vec<u8>> {
    let mut numeric = [0; Decimal::MAX_LEN];
    let len = number(row).render(&mut numeric);
    let text = (if row < 1024 { b'a' } else { b'b' }, Type::String, vec![b'x'; row % 150]);
    let nested = object(&[text.clone(), (b'f', [Type::True, Type::False, Type::Null][row % 3], Vec::new())]);
    let members = [text, (b'n', Type::Number, numeric[..len].to_vec()), (b'o', Type::Container, nested)];
    (row % 11 != 5).then(|| varlena(&object(&members[..2 + row % 2]), false))
}

#[test]
fn documents_survive_shredding() -> Result<()> {
    let (types, columns) = (vec![ColumnType::varlena(4, Order::None)], vec![(0..ROWS).map(document).collect()]);
    let table = Table { types, columns, numbers: (0..ROWS as u64).collect() };
    for compression in [Compression::None, Compression::Lz4, Compression::Zstd { level: 3 }] {
        let writer = StripeWriter::new(&table.types, compression, Limits::default())?.with_subcolumns(&[0]);
        let (bytes, offset, len) = stripe(&fill(writer, &table)?);
        let (source, scratch, decoder) = (&mut MemorySource(&bytes), &mut AlignedBuf::new(), &mut Decoder::default());
        let footer = read_footer(source, offset, len, scratch)?;
        assert_eq!((footer.columns().len(), footer.subcolumns(0).len()), (1, 6));
        let (all, mut documents) = (Selection::first(MAX_VECTOR_ROWS), Vector::default());
        for (vector, expected) in table.columns[0].chunks(MAX_VECTOR_ROWS).enumerate() {
            let mut read = |column| -> Result<Vector> {
                let entry = *read_directory(source, &footer, column, scratch)?.entry(vector)?;
                read_vector(
                    source,
                    &footer.column(column)?.column_type,
                    &entry,
                    MAX_RAW,
                    scratch,
                    decoder,
                    Vector::default(),
                )
            };
            let mut subcolumns = Vec::new();
            for (column, subcolumn) in footer.subcolumns(0) {
                subcolumns.push(Some((subcolumn.kind, Rc::new(read(column)?))));
            }
            documents = assemble(&read(0)?, &subcolumns, &KeyPath::default(), &all, documents)?;
            let mut numbers = read(2)?;
            assert_eq!(numbers.display_scales().is_some(), vector < 2);
            numbers.finish(&all)?;
            for (row, expected) in expected.iter().enumerate() {
                assert_eq!(documents.get(row), expected.as_deref());
                let expected = expected.as_ref().map(|_| number(vector * MAX_VECTOR_ROWS + row));
                assert_eq!(numbers.get(row).and_then(Decimal::parse), expected);
            }
        }
    }
    Ok(())
}
