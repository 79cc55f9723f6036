//! Splits a CSV or JSON stream into messages, buffering at most one message of the maximum size.

use super::blob::Content;
use super::csv::Tokenizer;
use super::encoding::PLACEHOLDER;
use super::json_framing::{self, ValueSkipper};
use super::layout::{Syntax, missing_header};
use super::memory;
use super::options::{Format, Options};
use super::reader::{Progress, Reader, Sink};
use super::{EXCERPT_BYTES, Encoding, Fields, Frame, Layout, MAX_MESSAGE_BYTES, Malformed, is_newline, line_end};
use std::io::{self, Read};

/// A CSV header is searched in the first so many bytes; the second size is tried if the first has none.
const HEAD_BYTES: [usize; 2] = [64 << 10, 1 << 20];
const READ_BYTES: usize = 256 << 10;

pub struct TextReader {
    stream: Box<dyn Read>,
    layout: Layout,
    tokenizer: Tokenizer,
    /// Unconsumed input, which starts at `position`.
    buffer: Vec<u8>,
    position: u64,
    size: u64,
    is_complete: bool,
    /// Reading starts within a CSV line, whose remainder is not a row.
    is_mid_line: bool,
    /// Set if there is nothing to read.
    outcome: Option<Progress>,
}

impl TextReader {
    pub fn open(
        format: Format,
        options: &Options,
        fields: &Fields,
        content: &Content,
        position: u64,
        is_complete: bool,
    ) -> io::Result<Self> {
        let (size, is_complete) = (content.verified_size()?, is_complete || content.is_compressed());
        let mut reader = Self {
            stream: Box::new(io::empty()),
            layout: Layout::json(false),
            tokenizer: Tokenizer::default(),
            buffer: Vec::new(),
            position,
            size,
            is_complete,
            is_mid_line: false,
            outcome: Some(Progress::Finished),
        };
        // The header of a finished file need not match the table any more.
        if position >= size || size - position <= EXCERPT_BYTES as u64 && is_blank(content, position)? {
            return Ok(reader);
        }
        let mut head = Vec::new();
        for length in HEAD_BYTES {
            head = content.read_range(0, length)?;
            let at_end = is_complete && head.len() as u64 >= size;
            if let Some((layout, body)) = Layout::detect(format, options, fields, &head, at_end).map_err(unfit)? {
                reader.start(content, layout, body as u64)?;
                return Ok(reader);
            }
        }
        if is_complete || head.len() >= HEAD_BYTES[1] || memchr::memchr_iter(b'\n', &head).count() > 1 {
            return Err(unfit(missing_header(&head)));
        }
        Ok(Self { outcome: Some(Progress::Incomplete), ..reader })
    }

    fn start(&mut self, content: &Content, layout: Layout, body: u64) -> io::Result<()> {
        let unit = layout.encoding.unit();
        self.position = self.position.max(body);
        let looks_back = self.position >= body + unit as u64 && matches!(layout.syntax, Syntax::Csv(_));
        let mut previous = vec![0; if looks_back { unit } else { 0 }];
        self.stream = content.stream(self.position - previous.len() as u64)?;
        self.stream.read_exact(&mut previous)?;
        self.is_mid_line = layout.encoding.ascii_view(&previous).iter().any(|byte| !is_newline(*byte));
        (self.layout, self.outcome) = (layout, None);
        Ok(())
    }

    fn unread(&self) -> u64 {
        self.size.saturating_sub(self.position + self.buffer.len() as u64)
    }

    /// Doubles the buffered input, so that rescanning an incomplete message takes linear time overall.
    fn fill(&mut self) -> io::Result<()> {
        let old = self.buffer.len();
        let wanted = old.min(MAX_MESSAGE_BYTES.saturating_sub(old)).max(READ_BYTES);
        let more = self.unread().min(wanted as u64) as usize;
        memory::try_reserve(&mut self.buffer, more)?;
        self.buffer.resize(old + more, 0);
        self.stream.read_exact(&mut self.buffer[old..])?;
        self.layout.encoding.confirm(&self.buffer[old..]);
        Ok(())
    }

    fn consume(&mut self, length: usize) {
        self.buffer.drain(..length);
        self.buffer.shrink_to(2 * self.buffer.len().max(READ_BYTES));
        self.position += length as u64;
    }

    /// Delivers the buffered messages. Returns what follows them, or `None` if the sink is full.
    fn deliver(&mut self, sink: &mut dyn Sink) -> Option<Frame> {
        let (mut view, unit) = (self.layout.encoding.ascii_view(&self.buffer), self.layout.encoding.unit());
        let (at_end, mut from) = (self.is_complete && self.unread() == 0, 0);
        // Half a UTF-16 code unit shows that the file is truncated, and invalidates its message.
        if at_end && !self.buffer[view.len() * unit..].iter().all(is_padding) {
            view.to_mut().push(PLACEHOLDER);
        }
        let rest = loop {
            if sink.is_full() {
                break None;
            }
            // At the limit, a quote or bracket that is still open is taken for damage.
            let at_limit = (view.len() - from) * unit > MAX_MESSAGE_BYTES;
            let mut frame = |at_end| match &self.layout.syntax {
                Syntax::Csv(csv) => self.tokenizer.frame(csv.dialect, &view, from, at_end),
                Syntax::Json { lines } => json_framing::frame(&view, from, *lines, at_end),
            };
            let range = match frame(at_end) {
                Frame::Message(range) => range,
                Frame::Incomplete(start) if at_limit => match frame(true) {
                    Frame::Message(range) if range.end < view.len() => range,
                    _ => break Some(Frame::Incomplete((start - from) * unit)),
                },
                Frame::Incomplete(start) => break Some(Frame::Incomplete((start - from) * unit)),
                Frame::Blank => break Some(Frame::Blank),
            };
            from = range.end;
            let bytes = &self.buffer[range.start * unit..self.buffer.len().min(range.end * unit)];
            let start = self.position as i64 + (range.start * unit) as i64;
            let positions = start..start + bytes.len() as i64;
            let is_remainder = std::mem::take(&mut self.is_mid_line) && range.start == 0;
            if bytes.len() > MAX_MESSAGE_BYTES {
                sink.push(positions, &bytes[..EXCERPT_BYTES], Some(Malformed::too_large()));
            } else {
                let error =
                    "remainder of a line whose start was already loaded or skipped; the previous row may be truncated";
                sink.push(positions, bytes, is_remainder.then(|| Malformed::Invalid(error.into())));
            }
        };
        self.consume(self.buffer.len().min(from * unit));
        rest
    }

    /// Skips the oversized message at the start of the buffer. False if its end has not been written yet.
    fn skip_oversized(&mut self, sink: &mut dyn Sink) -> io::Result<bool> {
        let (start, excerpt) = (self.position as i64, self.buffer[..EXCERPT_BYTES].to_vec());
        let encoding = self.layout.encoding.clone();
        let is_object = matches!(self.layout.syntax, Syntax::Json { lines: false })
            && encoding.ascii_view(&excerpt).starts_with(b"{");
        let mut skipper = ValueSkipper::default();
        loop {
            let view = encoding.ascii_view(&self.buffer);
            let end = if is_object { skipper.feed(&view) } else { line_end(&view, 0) };
            self.consume(end.unwrap_or(view.len()) * encoding.unit());
            if end.is_some() || self.unread() == 0 && self.is_complete {
                sink.push(start..self.position as i64, &excerpt, Some(Malformed::too_large()));
                self.is_mid_line = false;
                return Ok(true);
            } else if self.unread() == 0 {
                return Ok(false);
            }
            self.fill()?;
        }
    }
}

impl Reader for TextReader {
    fn read(&mut self, sink: &mut dyn Sink) -> io::Result<Progress> {
        if let Some(outcome) = self.outcome {
            return Ok(outcome);
        }
        while let Some(rest) = self.deliver(sink) {
            let at_limit = self.buffer.len() > MAX_MESSAGE_BYTES;
            match rest {
                Frame::Blank if self.unread() == 0 => return Ok(Progress::Finished),
                Frame::Blank if at_limit => self.consume(MAX_MESSAGE_BYTES),
                Frame::Incomplete(0) if at_limit => {
                    if !self.skip_oversized(sink)? {
                        return Ok(Progress::Incomplete);
                    }
                }
                Frame::Incomplete(start) if at_limit => self.consume(start),
                _ if self.unread() == 0 => return Ok(Progress::Incomplete),
                _ => self.fill()?,
            }
        }
        Ok(Progress::More)
    }

    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn end(&self) -> Option<i64> {
        Some(self.size as i64)
    }
}

/// An error that appending to the file would not fix.
fn unfit(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}

/// Whether the short remainder of a file is whitespace in any encoding.
fn is_blank(content: &Content, position: u64) -> io::Result<bool> {
    let rest = content.read_range(position, EXCERPT_BYTES)?;
    let (encoding, bom) = Encoding::detect(None, &rest);
    // The encoding is a guess, and its view omits an incomplete last character.
    Ok(encoding.ascii_view(&rest[bom..]).iter().chain(&rest[bom..]).all(is_padding))
}

fn is_padding(byte: &u8) -> bool {
    byte.is_ascii_whitespace() || *byte == 0
}
