//! LZ4 and ZSTD on top of each codec. FSST is never compressed further.

use super::*;
use crate::codecs::compress::Method;

properties!(every_codec);

fn every_codec(random: &Random) {
    let double = |value: f64| value.to_le_bytes().to_vec();
    let cases = [
        (BIGINT, Encoding::Integers, column_of(320, |_| random.bytes(8))),
        (DOUBLE, Encoding::Alp, column_of(320, |_| double(random.bits(20) as f64 / 10.0))),
        (DOUBLE, Encoding::AlpRd, column_of(320, |_| double(f64::from_bits(random.bits(1) << 63 | random.bits(48))))),
        (NUMERIC, Encoding::Decimal, column_of(320, |_| numerics::numeric(random.bits(40).into(), 2))),
        (TEXT, Encoding::Dictionary, column_of(320, |_| varlena(&random.bytes(4).repeat(8), false))),
        (UUID, Encoding::Plain, column_of(640, |_| random.bytes(16))),
    ];
    for (column, encoding, period) in cases {
        let values = period.into_iter().cycle().take(random.within(960..1024)).collect();
        for (compression, method) in [(COMPRESSIONS[1], Method::Lz4), (COMPRESSIONS[2], Method::Zstd)] {
            let stored = check_column(random, column, &values, MAX_VECTOR_ROWS, compression).remove(0);
            assert_eq!((stored.entry.encoding, stored.entry.compression), (encoding, method));
            malformed::check_damage(random, column, &stored);
        }
    }
}
