//! The `ivfflat` index access method: vectors are clustered into lists, and a search scans the lists with the nearest centroids.
//!
//! Block 0 is the metapage. The directory follows, with each list's centroid and head. All other pages are chained into lists.
//! Entries never move between pages and pages never leave their list, so scans, inserts and VACUUM lock one list page at a time.

mod build;
mod handler;
mod insert;
mod layout;
mod lists;
mod loader;
mod scan;
mod vacuum;
