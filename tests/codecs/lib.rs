//! The stripe format as a crate of its own.
// Only the extension uses the whole interface.
#![allow(dead_code, unused_imports)]

#[path = "../../src/encoding/mod.rs"]
mod encoding;
#[path = "../../src/search.rs"]
mod search;
#[path = "../../src/simd.rs"]
mod simd;
