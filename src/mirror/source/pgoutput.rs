//! Parses the replication stream: version 1 of pgoutput's protocol, with values as UTF-8 text. Pure.

use super::Lsn;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field<'a> {
    Null,
    /// A TOASTed value that an UPDATE has not changed.
    Unchanged,
    Text(&'a str),
}

pub type Tuple<'a> = Vec<Field<'a>>;

#[derive(Debug, PartialEq, Eq)]
pub struct Attribute<'a> {
    pub name: &'a str,
    pub type_oid: u32,
    /// Part of the replica identity.
    pub is_key: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Message<'a> {
    /// All transactions that committed before this position have been sent.
    Keepalive(Lsn),
    Begin {
        commit: Lsn,
    },
    /// The time is in microseconds since 2000.
    Commit {
        end: Lsn,
        time: i64,
    },
    Relation(u32, Vec<Attribute<'a>>),
    Change(u32, Change<'a>),
    Truncate(Vec<u32>),
    /// The name of an origin or a type.
    Other,
}

/// Old tuples have NULL outside the replica identity.
#[derive(Debug, PartialEq, Eq)]
pub enum Change<'a> {
    Insert(Tuple<'a>),
    Update { old: Option<Tuple<'a>>, new: Tuple<'a> },
    Delete(Tuple<'a>),
}

/// `None` if the message is malformed.
pub fn parse(bytes: &[u8]) -> Option<Message<'_>> {
    let mut input = Input(bytes);
    match input.take()? {
        [b'k'] => return input.lsn().map(Message::Keepalive),
        [b'w'] => input.skip(24)?,
        _ => return None,
    };
    Some(match input.take()? {
        [b'B'] => Message::Begin { commit: input.lsn()? },
        [b'C'] => Message::Commit { end: input.skip(9)?.lsn()?, time: i64::from_be_bytes(input.take()?) },
        [b'R'] => Message::Relation(input.number()?, input.attributes()?),
        [b'I'] => Message::Change(input.number()?, Change::Insert(input.tuple(b"N")?)),
        [b'D'] => Message::Change(input.number()?, Change::Delete(input.tuple(b"KO")?)),
        [b'U'] => {
            let table = input.number()?;
            let old = if input.0.starts_with(b"N") { None } else { Some(input.tuple(b"KO")?) };
            Message::Change(table, Change::Update { old, new: input.tuple(b"N")? })
        }
        [b'T'] => {
            let count = input.number()?;
            input.skip(1)?;
            Message::Truncate((0..count).map(|_| input.number()).collect::<Option<_>>()?)
        }
        [b'O' | b'Y'] => Message::Other,
        _ => return None,
    })
}

/// A standby status update that acknowledges a position, and asks for a keepalive.
pub fn acknowledgment(position: Lsn, time: i64) -> Vec<u8> {
    let position = position.0.to_be_bytes();
    [&b"r"[..], &position, &position, &position, &time.to_be_bytes(), &[1]].concat()
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    fn skip(&mut self, count: usize) -> Option<&mut Self> {
        self.0.split_off(..count).map(|_| self)
    }

    fn number(&mut self) -> Option<u32> {
        self.take().map(u32::from_be_bytes)
    }

    fn lsn(&mut self) -> Option<Lsn> {
        self.take().map(u64::from_be_bytes).map(Lsn)
    }

    fn text(&mut self, length: usize) -> Option<&'a str> {
        std::str::from_utf8(self.0.split_off(..length)?).ok()
    }

    fn name(&mut self) -> Option<&'a str> {
        self.text(memchr::memchr(0, self.0)? + 1)?.strip_suffix('\0')
    }

    fn attributes(&mut self) -> Option<Vec<Attribute<'a>>> {
        let (_schema, _table) = (self.name()?, self.name()?);
        let count = u16::from_be_bytes(self.skip(1)?.take()?);
        let attribute = |_| {
            let ([flags], name, type_oid, _typmod) = (self.take()?, self.name()?, self.number()?, self.number()?);
            Some(Attribute { name, type_oid, is_key: flags & 1 != 0 })
        };
        (0..count).map(attribute).collect()
    }

    fn tuple(&mut self, tags: &[u8]) -> Option<Tuple<'a>> {
        self.take().filter(|[tag]| tags.contains(tag))?;
        let count = u16::from_be_bytes(self.take()?);
        let mut fields = Vec::with_capacity(count.into());
        for _ in 0..count {
            fields.push(match self.take()? {
                [b'n'] => Field::Null,
                [b'u'] => Field::Unchanged,
                [b't'] => Field::Text(self.number().and_then(|length| self.text(length as usize))?),
                _ => return None,
            });
        }
        Some(fields)
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn truncated_messages_are_rejected() {
        let bytes = [&b"w"[..], &[0; 24], b"U\0\0\0\x07K\0\x02t\0\0\0\x011nN\0\x02t\0\0\0\x012u"].concat();
        let (old, new) = (Some(vec![Field::Text("1"), Field::Null]), vec![Field::Text("2"), Field::Unchanged]);
        assert_eq!(parse(&bytes), Some(Message::Change(7, Change::Update { old, new })));
        assert!((0..bytes.len()).all(|length| parse(&bytes[..length]).is_none()));
    }
}
