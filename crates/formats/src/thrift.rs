//! Walks Parquet metadata in Thrift's compact protocol, without allocating what it declares.

use super::varint::{byte, skip, varint, zigzag};
use super::{MAX_NESTING, require};
use std::io::{self, Read};

const TRUE: u8 = 1;
const FALSE: u8 = 2;
const BYTE: u8 = 3;
const I16: u8 = 4;
const I64: u8 = 6;
const DOUBLE: u8 = 7;
const BINARY: u8 = 8;
const LIST: u8 = 9;
const STRUCT: u8 = 12;
const CORRUPT: &str = "Parquet metadata is corrupt";

#[derive(Clone, Copy)]
pub enum Item {
    Integer(i64),
    Binary { length: usize },
    Other,
}

impl Item {
    /// The value of an integer that is not negative.
    pub fn count(self) -> io::Result<usize> {
        if let Self::Integer(value @ 0..) = self { Ok(value as usize) } else { Err(io::Error::other(CORRUPT)) }
    }
}

/// Receives each value, after its children, with the path of field IDs that leads to it.
type Visitor<'a> = dyn FnMut(&[i64], Item) -> io::Result<()> + 'a;

/// Walks a struct, which proves its declared lengths.
pub fn walk_struct(input: &mut dyn Read, visit: &mut Visitor) -> io::Result<()> {
    walk(input, STRUCT, &mut Vec::new(), visit)
}

fn walk(input: &mut dyn Read, kind: u8, path: &mut Vec<i64>, visit: &mut Visitor) -> io::Result<()> {
    require(path.len() < MAX_NESTING, CORRUPT)?;
    match kind {
        I16..=I64 => return visit(path, Item::Integer(zigzag(input)?)),
        TRUE | FALSE => {}
        BYTE => skip(input, 1)?,
        DOUBLE => skip(input, 8)?,
        BINARY => {
            let length = varint(input)?;
            skip(input, length)?;
            return visit(path, Item::Binary { length: length as usize });
        }
        LIST => {
            let header = byte(input)?;
            let count = if header >> 4 == 15 { varint(input)? } else { u64::from(header >> 4) };
            // Booleans take a byte each in lists. Parquet has no lists of lists.
            let element = (header & 15).max(BYTE);
            require(element != LIST, CORRUPT)?;
            (0..count).try_for_each(|_| walk(input, element, path, visit))?;
        }
        STRUCT => {
            let mut field = 0_i64;
            while let header @ 1.. = byte(input)? {
                field = if header >> 4 == 0 { zigzag(input)? } else { field + i64::from(header >> 4) };
                require(i16::try_from(field).is_ok(), CORRUPT)?;
                path.push(field);
                walk(input, header & 15, path, visit)?;
                path.pop();
            }
        }
        _ => return Err(io::Error::other(CORRUPT)),
    }
    visit(path, Item::Other)
}
