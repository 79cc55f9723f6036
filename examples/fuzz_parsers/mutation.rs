//! Seeded mutations of sample files.

/// Separated by `~`: syntax of the text formats, and extreme variable-length integers.
const TOKENS: &[u8] =
    b"\"~\"\"~,~;~\t~ ~\n~\r~{~}~[~]~:~\\~\\u0000~\\ud800~null~.~-~e9~\0~\xef\xbb\xbf~\xc3~\xff\xff\x7f~\
    \xfe\xff\xff\xff\x07~\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01";

pub struct Random(pub u64);

impl Random {
    /// 0 if the bound is 0.
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes());
        self.0 as usize % bound.max(1)
    }

    pub fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len())]
    }

    pub fn mutate(&mut self, corpus: &[Vec<u8>]) -> Vec<u8> {
        let tokens: Vec<_> = TOKENS.split(|byte| *byte == b'~').collect();
        let mut input = self.pick(corpus).clone();
        // Binary formats store offsets, so only changes in place get past their first checks.
        let in_place = self.below(8) < if input.len() > 1000 { 7 } else { 2 };
        for _ in 0..1 << self.below(4) {
            let at = self.below(input.len() + 1);
            let bytes = match self.below(200) {
                0 => self.pick(&tokens).repeat(self.below(100_000)),
                1..20 => Vec::new(),
                20..50 => vec![self.below(256) as u8],
                50..90 => vec![input.get(at).unwrap_or(&0) ^ 1 << self.below(8)],
                90..120 => {
                    let other = self.pick(corpus);
                    other.iter().skip(self.below(other.len())).take(self.below(60)).copied().collect()
                }
                _ => self.pick(&tokens).to_vec(),
            };
            let removed = if in_place { bytes.len() } else { *self.pick(&[0, 0, 0, 0, 1, 1, 2, 10, 1000]) };
            input.splice(at..input.len().min(at + removed), bytes);
        }
        input
    }
}
