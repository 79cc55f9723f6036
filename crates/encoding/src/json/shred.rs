//! Moves the values of frequent paths from documents into subcolumns.

use super::format::{append, append_varlena};
use super::frequent_paths::{MIN_OCCURRENCES, frequent_paths};
use super::{Container, Json, KeyPath, MAX_SHREDDED_BYTES, Subcolumn, Type, ValueKind};
use crate::codecs::backoff::Backoff;
use crate::codecs::decimal::Parts;
use crate::codecs::dictionary::Dictionary;
use crate::codecs::encode::Source;
use crate::decoded::values::varlena_content;
use crate::stripe::column::{ColumnWriter, MemoryUsage, Workspace};
use crate::{Result, VectorEntry, same_bytes};

/// Fewer documents do not repay the metadata of subcolumns.
const MIN_DOCUMENTS: usize = 64;
/// A dictionary stores documents that repeat this often in less space, and queries evaluate each entry only once.
const MAX_REPETITIONS: usize = 4;
/// Sparse paths are added while there are at most this many paths for each key of an average document.
const PATHS_PER_KEY: usize = 6;

/// A chosen path.
#[derive(Debug, Default)]
struct Node {
    path: KeyPath,
    /// Keys and node numbers, in the order of an object's keys.
    children: Vec<(Box<[u8]>, usize)>,
    /// The subcolumn of each [`ValueKind`], which its first value creates.
    subcolumns: [Option<u16>; 3],
    complete_from: u32,
    has_json_nulls: bool,
    max_scale: u8,
}

/// The subcolumns of one column while its stripe is written.
#[derive(Debug)]
pub(crate) struct Shredder {
    /// The first is the root.
    nodes: Vec<Node>,
    /// Each with its node.
    subcolumns: Vec<(usize, ValueKind, ColumnWriter)>,
    /// The maximum number of paths, and of subcolumns.
    limit: usize,
    discovery: Backoff,
    /// The keys in the last vector that have no node.
    unknown_keys: usize,
    /// The residuals of the last vector.
    data: Vec<u8>,
    ends: Vec<u32>,
}

/// The document that is being shredded.
struct Target<'a> {
    /// The closed vectors of its column.
    previous: &'a [VectorEntry],
    row: usize,
    meter: &'a mut MemoryUsage,
}

fn root_object(document: &[u8]) -> Option<Container<'_>> {
    Json::root(varlena_content(document)?)?.object()
}

impl Shredder {
    pub fn new(limit: usize) -> Self {
        let (subcolumns, discovery, data, ends) = Default::default();
        Self { nodes: vec![Node::default()], subcolumns, limit, discovery, unknown_keys: usize::MAX, data, ends }
    }

    /// Adds a vector to each subcolumn, and returns the residuals.
    pub fn shred<'a>(
        &'a mut self,
        documents: Source<'a>,
        previous: &[VectorEntry],
        workspace: &mut Workspace,
        meter: &mut MemoryUsage,
    ) -> Result<Source<'a>> {
        let (vector, fits) = (previous.len() as u32, documents.data.len() <= MAX_SHREDDED_BYTES);
        if fits && self.unknown_keys >= MIN_OCCURRENCES && self.nodes.len() <= self.limit && self.discovery.tries() {
            let known = self.nodes.len();
            self.discover(&documents, vector)?;
            self.discovery.note(self.nodes.len() > known);
        }
        let is_shredded = fits && self.nodes.len() > 1;
        if is_shredded {
            self.split_documents(&documents, &mut Target { previous, row: 0, meter })?;
        } else {
            self.nodes.iter_mut().for_each(|node| node.complete_from = vector + 1);
        }
        for (_, _, writer) in &mut self.subcolumns {
            writer.pad(documents.rows, meter)?;
            writer.close(documents.rows, workspace, meter, &[])?;
        }
        // Readers assemble only columns that have subcolumns.
        Ok(if is_shredded && !self.subcolumns.is_empty() {
            Source { data: &self.data, ends: &self.ends, ..documents }
        } else {
            documents
        })
    }

    /// Adds nodes for the frequent paths of a vector.
    fn discover(&mut self, documents: &Source<'_>, vector: u32) -> Result<()> {
        let objects = Vec::from_iter(documents.values().filter_map(root_object));
        let repeats =
            || Dictionary::default().build(documents.rows, objects.len() / MAX_REPETITIONS, |row| documents.value(row));
        if objects.len() < MIN_DOCUMENTS || repeats()? {
            return Ok(());
        }
        let paths = frequent_paths(&objects);
        let budget = paths.iter().map(|(_, count)| count).sum::<usize>() * PATHS_PER_KEY / objects.len();
        let mut used = paths.iter().filter(|(path, _)| self.find(path.keys()).is_some()).count();
        for (path, count) in &paths {
            if self.nodes.len() > self.limit || (used >= budget && count * PATHS_PER_KEY < objects.len()) {
                break;
            }
            let mut keys = Vec::from_iter(path.keys());
            if let Some((key, parent)) = keys.pop().zip(self.find(keys.into_iter()))
                && let Err(position) = self.position(parent, key)
            {
                let child = (key.into(), self.nodes.len());
                self.nodes[parent].children.insert(position, child);
                self.nodes.push(Node { path: path.clone(), complete_from: vector, ..Node::default() });
                used += 1;
            }
        }
        Ok(())
    }

    fn position(&self, node: usize, key: &[u8]) -> Result<usize, usize> {
        self.nodes[node].children.binary_search_by_key(&(key.len(), key), |(known, _)| (known.len(), known))
    }

    fn find<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>) -> Option<usize> {
        keys.try_fold(0, |node, key| Some(self.nodes[node].children[self.position(node, key).ok()?].1))
    }

    fn split_documents(&mut self, documents: &Source<'_>, target: &mut Target<'_>) -> Result<()> {
        let mut out = std::mem::take(&mut self.data);
        let held = out.capacity();
        out.clear();
        self.ends.clear();
        target.meter.reserve(&mut self.ends, documents.rows)?;
        self.unknown_keys = 0;
        for document in documents.all() {
            if let Some(object) = document.and_then(root_object) {
                append_varlena(&mut out, |out| self.split_object(0, object, target, out))?;
            } else if let Some(document) = document {
                append(&mut out, document, document[0] & 1 == 0)?;
            }
            self.ends.push(out.len() as u32);
            target.row += 1;
        }
        target.meter.held += out.capacity() - held;
        self.data = out;
        Ok(())
    }

    /// Appends the residual of an object.
    fn split_object(
        &mut self,
        node: usize,
        object: Container<'_>,
        target: &mut Target<'_>,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let (mut keys, mut next) = (object.children(), 0);
        object.rewrite(out, |value, out| {
            let key = keys.next().map_or(&[][..], |key| key.data);
            let is_next = self.nodes[node].children.get(next).is_some_and(|(known, _)| same_bytes(known, key));
            let Ok(position) = (if is_next { Ok(next) } else { self.position(node, key) }) else {
                self.unknown_keys += 1;
                return value.append_to(out);
            };
            next = position + 1;
            let child = self.nodes[node].children[position].1;
            if value.r#type == Type::Null {
                self.nodes[child].has_json_nulls = true;
                return Ok(Type::Null);
            }
            if let Some(number) = self.move_value(child, value, target)? {
                return append(out, &number.to_le_bytes(), false).map(|()| Type::Moved);
            }
            self.nodes[child].complete_from = target.previous.len() as u32 + 1;
            match value.object() {
                Some(nested) => self.split_object(child, nested, target, out).map(|()| Type::Residual),
                None => value.append_to(out),
            }
        })
    }

    /// Appends a value to its subcolumn, and returns the subcolumn's number. `None` if it stays in the residual.
    #[inline]
    fn move_value(&mut self, node: usize, value: Json<'_>, target: &mut Target<'_>) -> Result<Option<u16>> {
        let (known, boolean) = (&mut self.nodes[node], value.scalar_header());
        let (kind, content) = match value.r#type {
            Type::String => (ValueKind::Text, value.data),
            // Assembly writes a four-byte header.
            Type::Number => match (Parts::of(value.data), varlena_content(value.data)) {
                (Some(Parts::Finite { scale, .. }), Some(content)) if content.len() + 4 == value.data.len() => {
                    known.max_scale = known.max_scale.max(scale.min(255) as u8);
                    (ValueKind::Number, content)
                }
                _ => return Ok(None),
            },
            Type::True | Type::False => (ValueKind::Jsonb, &boolean[..]),
            Type::Container if value.object().is_none() => (ValueKind::Jsonb, value.data),
            _ => return Ok(None),
        };
        let subcolumn = &mut known.subcolumns[kind as usize];
        if subcolumn.is_none() && self.subcolumns.len() < self.limit {
            *subcolumn = Some(self.subcolumns.len() as u16);
            self.subcolumns.push((
                node,
                kind,
                ColumnWriter::after_nulls(kind.column_type(), target.previous, target.meter)?,
            ));
        }
        if let Some(number) = *subcolumn {
            self.subcolumns[usize::from(number)].2.push_content(target.row, content, target.meter)?;
        }
        Ok(*subcolumn)
    }

    /// The subcolumns, in the order of their numbers.
    pub fn finish(self, column: u16) -> impl Iterator<Item = (Subcolumn, ColumnWriter)> {
        self.subcolumns.into_iter().map(move |(node, kind, writer)| {
            let Node { ref path, complete_from, has_json_nulls, max_scale, .. } = self.nodes[node];
            (Subcolumn { column, path: path.clone(), kind, complete_from, has_json_nulls, max_scale }, writer)
        })
    }
}
