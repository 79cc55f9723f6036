//! Chooses the fetch size from the observed compression ratio.
//!
//! librdkafka limits the compressed size of a response and decompresses all of it at once, so 1 MB can become gigabytes.
//! Fetches therefore start small, and grow only if the pipeline waits for them although the topic has a backlog.

use serde::Deserialize;

const MIN_BYTES: u64 = 4 << 10;
const MAX_BYTES: u64 = 1 << 20;
/// The memory that one decompressed response should take.
const BUDGET_BYTES: u64 = 16 << 20;
/// librdkafka's memory per queued message.
const MESSAGE_OVERHEAD: u64 = 300;
/// Less says too little about the ratio.
const MIN_SAMPLE_BYTES: u64 = 256 << 10;

/// Cumulative counters from librdkafka's statistics.
#[derive(Default, Deserialize)]
struct Counters {
    rx: u64,
    rx_bytes: u64,
    rxmsgs: u64,
    rxmsg_bytes: u64,
}

pub struct FetchSize {
    pub current: u64,
    affordable: u64,
    /// The mean size of responses, which large record batches push above `current`.
    actual: u64,
    last: Counters,
}

impl Default for FetchSize {
    fn default() -> Self {
        Self { current: MIN_BYTES, affordable: MIN_BYTES, actual: 0, last: Counters::default() }
    }
}

impl FetchSize {
    pub fn observe(&mut self, statistics: &str) {
        let Ok(now) = serde_json::from_str::<Counters>(statistics) else { return };
        let memory = |counters: &Counters| counters.rxmsg_bytes + counters.rxmsgs * MESSAGE_OVERHEAD;
        let expanded = memory(&now).saturating_sub(memory(&self.last));
        if expanded >= MIN_SAMPLE_BYTES {
            let received = now.rx_bytes.saturating_sub(self.last.rx_bytes);
            self.actual = received / now.rx.saturating_sub(self.last.rx).max(1);
            self.affordable = (received.saturating_mul(BUDGET_BYTES) / expanded).clamp(MIN_BYTES, MAX_BYTES);
        }
        // Idle fetches must not count as incompressible data.
        if expanded >= MIN_SAMPLE_BYTES || expanded == 0 {
            self.last = now;
        }
    }

    /// Changes the size if that is worth a new client.
    pub fn adapt(&mut self, is_starved: bool) -> bool {
        let changes =
            self.affordable * 4 < self.current || is_starved && self.affordable > self.current.max(self.actual) * 4;
        if changes {
            (self.current, self.last) = (self.affordable, Counters::default());
        }
        changes
    }
}
