//! Lists and opens the data files of a directory or S3 prefix for pipelines and COPY, by the rules of [`orochi_formats::dataset`].

pub mod errors;
pub mod input;
pub mod local;
pub mod location;
pub mod object;
pub mod s3;
