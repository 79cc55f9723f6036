//! Tracks which custom settings are defined. One that was ever set reads as an empty string, and any other as NULL.
//!
//! Listing all settings takes too long for each statement, so the list is cached until a new name shows up.

use super::parameter::{self, Parameter};
use super::session_settings;
use crate::compat::session;
use std::cell::RefCell;
use std::rc::Rc;

/// The limit on [`Cache::expected`], each of which costs a lookup for each statement.
const MAX_EXPECTED: usize = 32;

#[derive(Default)]
struct Cache {
    /// With the [`session::setting_count`] at that time.
    names: Option<(Rc<[String]>, Option<usize>)>,
    expected: Vec<String>,
}

thread_local! {
    static CACHE: RefCell<Cache> = RefCell::default();
}

pub fn names() -> Rc<[String]> {
    CACHE.with_borrow_mut(|cache| {
        let has_new = cache.expected.extract_if(.., |name| Parameter::find(name).is_some()).count() > 0;
        let count = session::setting_count();
        cache.names.take_if(|(_, previous)| has_new || *previous != count);
        cache.names.get_or_insert_with(|| (session_settings::placeholders().into(), count)).0.clone()
    })
}

/// Call it before settings may return to their defaults. Allocates nothing and raises nothing.
pub fn before_reset() {
    // The variable is gone while the process exits.
    let _ = CACHE.try_with(|cache| {
        cache.try_borrow_mut().ok()?.names.take_if(|(names, count)| {
            let is_new = |it: Parameter| it.is_placeholder() && !names.iter().any(|name| it.has_name(name));
            count.is_none() && Parameter::changed().take_while(|it| it.is_set()).any(is_new)
        })
    });
}

/// A statement may define a setting without giving it a value, as RESET does.
pub fn expect(name: &str) {
    if name.contains('.') && Parameter::find(name).is_none() {
        CACHE.with_borrow_mut(|cache| {
            cache.expected.retain(|other| other != name);
            cache.expected.insert(0, name.into());
            cache.expected.truncate(MAX_EXPECTED);
        });
    }
}

/// Skips names with the prefix of a loaded library.
pub fn define(names: &[String]) {
    for name in names {
        if Parameter::find(name).is_none() && parameter::is_valid(name, "") {
            CACHE.with_borrow_mut(|cache| cache.names = None);
        }
    }
}
