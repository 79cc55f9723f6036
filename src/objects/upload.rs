//! Streams an object of unknown size. It appears completely or not at all.

use super::client::{Dedicated, Objects};
use super::fault::Fault;
use orochi_objects::message::{Answer, Part, Request, Upload};

/// S3 allows 10,000 parts, so later ones are larger. Together they hold 437 GB.
const SMALL_PARTS: usize = 4_000;
const SMALL_PART_BYTES: usize = 16 << 20;
const LARGE_PART_BYTES: usize = 64 << 20;

/// The worker aborts the upload if this is dropped unfinished, or the process exits.
#[derive(Default)]
pub struct ObjectWriter {
    bucket: String,
    key: String,
    buffer: Vec<u8>,
    connection: Dedicated,
    upload: Option<Upload>,
    parts: Vec<Part>,
}

impl ObjectWriter {
    pub fn new(bucket: &str, key: &str) -> Self {
        Self { bucket: bucket.into(), key: key.into(), ..Self::default() }
    }

    pub fn write(&mut self, mut bytes: &[u8]) -> Result<(), Fault> {
        loop {
            let size = if self.parts.len() < SMALL_PARTS { SMALL_PART_BYTES } else { LARGE_PART_BYTES };
            let (now, later) = bytes.split_at(bytes.len().min(size - self.buffer.len()));
            self.buffer.extend_from_slice(now);
            if later.is_empty() {
                return Ok(());
            }
            self.upload = Some(self.send_part()?);
            bytes = later;
        }
    }

    fn send_part(&mut self) -> Result<Upload, Fault> {
        let upload = self.upload.take().map_or_else(|| self.start(), Ok)?;
        let request = Request::UploadPart { upload: upload.clone(), number: self.parts.len() as i32 + 1 };
        let Answer::PartUploaded(part) = self.connection.ask(&request, &self.buffer)? else {
            return Err(Fault::NoWorker);
        };
        self.parts.push(part);
        self.buffer.clear();
        Ok(upload)
    }

    fn start(&mut self) -> Result<Upload, Fault> {
        match self.connection.ask(&Request::StartUpload { bucket: self.bucket.clone(), key: self.key.clone() }, &[])? {
            Answer::UploadStarted(upload) => Ok(upload),
            _ => Err(Fault::NoWorker),
        }
    }

    pub fn finish(mut self) -> Result<(), Fault> {
        if self.parts.is_empty() {
            return Objects::in_bucket(&self.bucket).put(&self.key, &self.buffer);
        }
        let upload = self.send_part()?;
        self.connection.ask(&Request::CompleteUpload { upload, parts: self.parts }, &[]).map(drop)
    }
}
