//! The layout of a stripe, with its [`writer`] and [`reader`].

pub mod column;
pub mod delete_bitmap;
pub mod directory;
pub mod footer;
pub mod footer_codec;
pub mod meta;
pub mod permutation;
pub mod reader;
pub mod row_numbers;
pub mod writer;
