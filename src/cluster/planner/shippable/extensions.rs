//! Stable functions of extensions whose result depends only on their arguments and on one setting.
//!
//! A node gives the coordinator's result if it has the coordinator's value of that setting, wherever the value comes from.

use crate::cluster::transport::Link;
use crate::pg::catalog::{self, Catalog};
use crate::pg::fmgr::function::Callable;
use crate::pg::pg_sys::Oid;
use std::ffi::CStr;

/// The extension, the function and its setting.
const KNOWN: &[(&str, &str, &CStr)] = &[
    ("pg_trgm", "similarity_op", c"pg_trgm.similarity_threshold"),
    ("pg_trgm", "word_similarity_op", c"pg_trgm.word_similarity_threshold"),
    ("pg_trgm", "word_similarity_commutator_op", c"pg_trgm.word_similarity_threshold"),
    ("pg_trgm", "strict_word_similarity_op", c"pg_trgm.strict_word_similarity_threshold"),
    ("pg_trgm", "strict_word_similarity_commutator_op", c"pg_trgm.strict_word_similarity_threshold"),
];

/// Whether a function is one of them. If so, its setting accompanies the session's deparsed statements from now on.
pub fn make_portable(function: Oid, name: &str) -> bool {
    let extension = || catalog::extension_of(Catalog::Function.object(function));
    let Some((.., setting)) = KNOWN.iter().find(|known| known.1 == name && extension().as_deref() == Some(known.0))
    else {
        return false;
    };
    // Loads the function's library, which defines the setting.
    Callable::lookup(function);
    Link::always_forward(setting);
    true
}
