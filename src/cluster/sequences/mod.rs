//! TODO

pub mod calls;
pub mod ddl;
pub mod home;
pub mod values;
