//! The buffer manager, the lock manager and temporary files.

pub mod buffer_hints;
pub mod disk_usage;
pub mod lock_gate;
pub mod lock_mode;
pub mod lock_status;
pub mod locks;
pub mod prewarm;
pub mod read_ahead;
pub mod recent_pages;
pub mod shared_files;
pub mod spool;
pub mod temp_file;
