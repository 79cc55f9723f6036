//! The encodings of a vector. [`encode`] selects one, [`decode`] reads any, and [`single`] reads one of its values.

pub mod alp;
pub mod alp_rd;
pub mod backoff;
pub mod compress;
pub mod decimal;
pub mod decode;
pub mod dictionary;
pub mod digits;
pub mod encode;
pub mod exceptions;
pub mod floats;
pub mod frame;
pub mod fsst;
pub mod fsst_decode;
pub mod fsst_single;
pub mod integers;
pub mod numbers;
pub mod pack;
pub mod prefix_sums;
pub mod single;
pub mod symbols;
pub mod wide;
