//! Avro values, decoded into typed records.

mod decoder;
mod schema;

use super::Malformed;
use super::record::RecordWriter;
use super::typed::Declared;
pub(crate) use schema::Type;
use schema::Types;
use std::io;
use std::rc::Rc;

/// A writer's schema.
pub struct AvroSchema {
    types: Types,
    root: usize,
    /// What all its values have in common. Each value has its exact type in its record.
    pub declared: Rc<Declared>,
}

impl AvroSchema {
    /// `references` define names that `root` uses, dependencies first.
    pub fn parse(root: &str, references: &[String]) -> io::Result<Self> {
        let mut types = Types::default();
        for reference in references {
            types.add_document(reference)?;
        }
        let root = types.add_document(root)?;
        Ok(Self { declared: Rc::new(types.declared(root)), types, root })
    }

    /// The schema of a container file.
    pub(crate) fn embedded(json: &[u8]) -> io::Result<Self> {
        Self::parse(&String::from_utf8_lossy(json), &[])
    }

    /// The top-level fields, each with the type within its optional values and arrays.
    pub(crate) fn innermost_types(&self) -> impl Iterator<Item = (&str, &Type)> {
        let fields = if let Type::Record(fields) = self.types.innermost(self.root) { &fields[..] } else { &[] };
        fields.iter().map(|(name, node)| (name.as_str(), self.types.innermost(*node)))
    }

    /// Decodes the value at the start of `input`, and advances past it.
    pub(crate) fn read(&self, input: &mut &[u8], out: &mut RecordWriter) -> io::Result<()> {
        decoder::decode(&self.types, self.root, input, out)
            .map_err(|problem| io::Error::other(format!("invalid Avro data: {problem}")))
    }

    /// Converts one binary-encoded value to a typed record.
    pub fn to_record(&self, mut datum: &[u8]) -> Result<Vec<u8>, Malformed> {
        let mut out = RecordWriter::default();
        out.bytes.reserve(4 * datum.len().min(1024));
        self.read(&mut datum, &mut out).map_err(|error| Malformed::Invalid(error.to_string()))?;
        if !datum.is_empty() {
            return Err(Malformed::Invalid("invalid Avro data: the message is longer than its schema".into()));
        }
        out.error().map_or(Ok(out.bytes), Err)
    }
}
