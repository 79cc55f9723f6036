//! Lists the data files of a directory or S3 prefix for pipelines and COPY, by the rules of [`orochi_formats::dataset`].

pub mod local;
pub mod object;
pub mod s3;
