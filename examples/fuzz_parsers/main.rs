//! Mutation fuzzer for the pipeline parsers, outside PostgreSQL: `fuzz_parsers SECONDS [SEED] [TARGET...]`.
//!
//! Each target runs for the given time. A failing input is written to the temporary directory.

mod checks;
mod memory;
mod mutation;

use mutation::Random;
use orochi_formats::Conversions;
use orochi_formats::options::Format;
use std::cell::RefCell;
use std::error::Error;
use std::io::{self, Read};
use std::time::{Duration, Instant};
use std::{env, fs, panic};

const TARGETS: [&str; 6] = ["csv", "json", "gzip", "zstd", "parquet", "avro"];
const MAX_CASE_TIME: Duration = Duration::from_secs(60);
const MAX_SAMPLE_BYTES: usize = 16 << 10;

/// Stands in for PostgreSQL's encodings.
const LATIN_1: Conversions = Conversions {
    is_known: |_| true,
    character_lengths: |_| [1; 256],
    to_utf8: |_, text| Ok(text.iter().copied().map(char::from).collect()),
};

const CSV: [&str; 4] = [
    "id,name,price,at,tags,doc\n1,\"a, \"\"b\"\"\nc\",1.5,2024-01-02,{1},{}\n2,,,,,\n",
    "\u{feff}Report\r\n\r\nID;Name;Price;At\r\n1,0;ä𝄞;(1.234,50);31.01.2025\r\n1.2E+01;\"\";7-;3/2/25",
    "sep=|\n# note\nid| name\n1| \"x\" \n\n2| y\n",
    "name\tid\t\ra\t1\t\r\t\t\r",
];
const JSON: [&str; 3] = [
    "{\"id\": 1, \"name\": \"a\\\"\\u00e4\\ud834\\udd1e\", \"tags\": [[1, null], [\"x\", {}]]}\n{\"_id\": 2.0, \"at\": \"13/1/2024\"}\n",
    "[\n  {\n    \"id\": 1,\n    \"doc\": {\"a\": [0, {\"b\": true}]}\n  },\n  {\"price\": -1e5}\n]\n",
    "// ä\r\n[{\"ID\":1},{\"name\":null}]{\"id\":3}",
];

thread_local! {
    static LAST_PANIC: RefCell<String> = RefCell::default();
}

fn corpus(target: &str) -> io::Result<(Format, Vec<Vec<u8>>)> {
    let encoded = |texts: &[&str]| {
        let utf16 = texts[0].encode_utf16().flat_map(u16::to_le_bytes).collect();
        texts.iter().map(|text| text.as_bytes().to_vec()).chain([utf16]).collect()
    };
    let gzip = |text: &str| {
        let mut bytes = Vec::new();
        flate2::read::GzEncoder::new(text.as_bytes(), Default::default()).read_to_end(&mut bytes).map(|_| bytes)
    };
    let zstd = |text: &str| zstd::encode_all(text.as_bytes(), 1);
    Ok(match target {
        "csv" => (Format::Csv, encoded(&CSV)),
        "json" => (Format::Json, encoded(&JSON)),
        "gzip" => (Format::Csv, CSV.into_iter().map(gzip).collect::<Result<_, _>>()?),
        "zstd" => (Format::Json, JSON.into_iter().map(zstd).collect::<Result<_, _>>()?),
        _ => {
            let format =
                Format::named(target).ok_or_else(|| io::Error::other(format!("the targets are {TARGETS:?}")))?;
            let paths = fs::read_dir("tests/files/formats")?.flatten().map(|entry| entry.path());
            let mut files = paths
                .filter(|path| path.extension() == Some(target.as_ref()))
                .map(fs::read)
                .collect::<Result<Vec<_>, _>>()?;
            files.retain(|file| file.len() <= MAX_SAMPLE_BYTES);
            files.sort();
            (format, files)
        }
    })
}

fn fuzz(target: &str, seed: u64, duration: Duration) -> Result<(), Box<dyn Error>> {
    let ((format, corpus), mut random) = (corpus(target)?, Random(seed));
    corpus.iter().try_for_each(|sample| checks::check_sample(format, sample))?;
    let (started, mut cases, mut rows) = (Instant::now(), 0_u64, 0);
    while started.elapsed() < duration {
        let input = random.mutate(&corpus);
        let result = panic::catch_unwind(panic::AssertUnwindSafe(|| {
            let case_started = Instant::now();
            rows += checks::check(format, &input, &mut random);
            memory::check_peak();
            assert!(case_started.elapsed() < MAX_CASE_TIME, "too slow");
        }));
        if result.is_err() {
            let path = env::temp_dir().join(format!("fuzz-{seed}-{cases}.{target}"));
            fs::write(&path, input)?;
            return Err(format!("{}: {}", path.display(), LAST_PANIC.take()).into());
        }
        cases += 1;
    }
    println!("{target}: {cases} inputs, {rows} rows, seed {seed}: ok");
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let seconds = arguments.next().ok_or("usage: fuzz_parsers SECONDS [SEED] [TARGET...]")?.parse()?;
    let seed = arguments.next().map_or(Ok(1), |seed| seed.parse())?;
    let targets: Vec<_> = if arguments.len() == 0 { TARGETS.map(String::from).into() } else { arguments.collect() };
    LATIN_1.install();
    // The readers turn panics of the decoding libraries into errors, so only those that reach `fuzz` are shown.
    panic::set_hook(Box::new(|panic| LAST_PANIC.set(panic.to_string())));
    targets.iter().try_for_each(|target| fuzz(target, seed, Duration::from_secs(seconds)))
}
