//! Objects whose keys begin with a prefix, in the server's object store. Each is read once; they are not appended to, but may be replaced.

use super::{Context, Found, Source, stretch};
use crate::objects::ask::Objects;
use crate::objects::client::Object;
use crate::objects::fault::Fault;
use crate::objects::settings;
use crate::pipelines::format::Layout;
use crate::pipelines::record::{Checkpoints, Place, Proof, Trouble};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// How often the prefix is listed when all of its objects have been read.
const PAUSE: Duration = Duration::from_secs(5);
/// What shows the layout of an object.
const BEGINNING: usize = 64 << 10;
/// What the object store is asked for at once.
const PIECE: usize = 4 << 20;

/// The objects of a pipeline.
pub struct Bucket {
    context: Context,
    objects: Objects,
    name: String,
    prefix: String,
    /// Objects that were listed and not looked at yet, and the last key of the list if there may be more.
    listed: VecDeque<Object>,
    last: Option<String>,
    /// What keeps an object from being read; the others are.
    trouble: Option<Trouble>,
}

impl Bucket {
    pub fn new(context: Context) -> Result<Self, Trouble> {
        let place = settings::place().ok_or_else(|| explain(&Fault::NotSet))?;
        let name = context.options.text("bucket").unwrap_or(&place.bucket).to_owned();
        let prefix = context.options.text("prefix").unwrap_or_default().to_owned();
        let objects = Objects::in_bucket(&name);
        Ok(Self { context, objects, name, prefix, listed: VecDeque::new(), last: None, trouble: None })
    }

    /// The next messages of an object; none if all of it has been read.
    fn read(&self, object: &Object, checkpoints: &Checkpoints) -> Result<Found, Trouble> {
        let name = format!("s3://{}/{}", self.name, object.key);
        let known = checkpoints.get(&name);
        let mut position = None;
        if let Some(known) = known {
            if known.mark.as_deref() == Some(&object.etag) {
                position = Some(known.position);
            } else if self.context.options.text("on_replace") != Some("restart") {
                return Err(Trouble::failing(format!("object {name} was replaced after it had been read")));
            }
        }
        if position.is_some_and(|position| position as u64 >= object.bytes) {
            return Ok(Found::Messages(Vec::new()));
        }
        let beginning = self.part(object, 0, BEGINNING)?;
        let whole = beginning.len() as u64 >= object.bytes;
        let context = &self.context;
        let layout = Layout::of_file(context.format, &context.options, &context.columns, &beginning, whole)
            .map_err(|trouble| Trouble { what: format!("object {name}: {}", trouble.what), ..trouble })?
            .ok_or_else(|| Trouble::failing(format!("object {name} has no header in its first {BEGINNING} bytes")))?;
        let position = position.unwrap_or(layout.body as i64);
        let place = Rc::new(Place { name, layout, proof: Proof::Version(object.etag.clone()) });
        let read = |from, length| self.part(object, from, length);
        let (mut records, is_last) = stretch::cut(&place, position, object.bytes, true, read)?;
        let end = object.bytes as i64;
        match records.last_mut() {
            Some(last) if is_last => last.end = end,
            Some(_) => {}
            // It has no messages, and need not be looked at again.
            None => return Ok(Found::Starts([place.start(end)].into())),
        }
        Ok(Found::Messages(records))
    }

    fn part(&self, object: &Object, from: u64, length: usize) -> Result<Vec<u8>, Trouble> {
        let until = object.bytes.min(from + length as u64);
        let mut bytes = Vec::new();
        while from + (bytes.len() as u64) < until {
            let start = from + bytes.len() as u64;
            let piece = self
                .objects
                .get(&object.key, Some(start..until.min(start + PIECE as u64)))
                .map_err(|fault| explain(&fault))?;
            if piece.is_empty() {
                return Err(Trouble::waiting(format!("object {} has changed while it was read", object.key)));
            }
            bytes.extend(piece);
        }
        Ok(bytes)
    }
}

impl Source for Bucket {
    fn poll(&mut self, checkpoints: &Checkpoints) -> Result<Found, Trouble> {
        loop {
            let Some(object) = self.listed.front() else {
                let objects = self.objects.list(&self.prefix, self.last.as_deref()).map_err(|fault| explain(&fault))?;
                self.last = objects.last().map(|object| object.key.clone());
                if objects.is_empty() {
                    // All were looked at; the next list begins anew.
                    return self.trouble.take().map_or(Ok(Found::Messages(Vec::new())), Err);
                }
                self.listed = objects.into();
                continue;
            };
            match self.read(object, checkpoints) {
                Ok(Found::Messages(records)) if records.is_empty() => {}
                Ok(found) => return Ok(found),
                // The object store is away, or the object is gone: what there is has to be listed anew.
                Err(trouble) if trouble.waiting => {
                    (self.listed, self.last) = (VecDeque::new(), None);
                    return Err(trouble);
                }
                Err(trouble) => {
                    self.trouble.get_or_insert(trouble);
                }
            }
            self.listed.pop_front();
        }
    }

    fn pause(&self) -> Duration {
        PAUSE
    }
}

fn explain(fault: &Fault) -> Trouble {
    let what = format!("{} {}", fault.detail(), fault.hint());
    match fault {
        Fault::NoWorker | Fault::Unreachable { .. } | Fault::Gone { .. } => Trouble::waiting(what),
        _ => Trouble::failing(what),
    }
}
