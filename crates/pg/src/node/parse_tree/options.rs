//! The options of utility statements (`DefElem`). Their strings live as long as the parse tree.

use crate::node::{NodeList, NodeRef, Ref, c_string, make};
use crate::pg_sys::{self, DefElem};
use std::ffi::CStr;

pub fn new_option(name: &CStr, argument: Option<NodeRef>) -> Ref<DefElem> {
    make!(DefElem, defname = name, arg = argument, location = -1)
}

impl NodeList {
    pub fn options(self) -> impl Iterator<Item = Ref<DefElem>> {
        self.items()
    }

    /// The first option with this name.
    pub fn option(self, name: &CStr) -> Option<Ref<DefElem>> {
        self.options().find(|option| option.name() == name)
    }
}

impl Ref<DefElem> {
    pub fn name(&self) -> &CStr {
        c_string!(self.defname).unwrap_or_default()
    }

    /// The argument, if there is one.
    pub fn text(&self) -> Option<&CStr> {
        // SAFETY: `defGetString` checks the argument's tag, and returns a C string or raises an error.
        (!self.arg.is_null()).then(|| unsafe { CStr::from_ptr(pg_sys::defGetString(self.raw())) })
    }

    /// The argument, if there is one. Raises an error unless it is an integer.
    pub fn integer(self) -> Option<i64> {
        // SAFETY: `defGetInt64` checks the tag of the handle's argument.
        (!self.arg.is_null()).then(|| unsafe { pg_sys::defGetInt64(self.raw()) })
    }
}
