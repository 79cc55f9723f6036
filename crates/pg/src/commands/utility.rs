//! Handles for the arguments of `ProcessUtility`. They have C layouts, so that guarded functions can take them.

use crate::ffi::unguarded;
use crate::memory::Context;
use crate::node::{NodeRef, Ref};
use crate::pg_sys::{self, NodeTag, PlannedStmt, ProcessUtilityContext};
use std::ffi::{CStr, c_char};
use std::ptr::{NonNull, null_mut};

/// Invariant: a `PlannedStmt` that holds a well-formed utility statement, and outlives the handle.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct UtilityPlan(NonNull<PlannedStmt>);

impl UtilityPlan {
    /// # Safety
    /// The pointer must meet the type's invariant, as the utility hook's does.
    #[inline]
    pub unsafe fn new(statement: *mut PlannedStmt) -> Self {
        // SAFETY: a pointer to a statement is not null.
        Self(unsafe { NonNull::new_unchecked(statement) })
    }

    #[inline]
    pub fn raw(self) -> *mut PlannedStmt {
        self.0.as_ptr()
    }

    #[inline]
    pub fn planned(self) -> Ref<PlannedStmt> {
        // SAFETY: the invariant of this type includes that of `Ref`.
        unsafe { Ref::of(self.raw()) }
    }

    /// The parse tree.
    #[inline]
    pub fn node(self) -> NodeRef {
        // SAFETY: by the type's invariant, `utilityStmt` points to a well-formed node.
        unsafe { NodeRef::new((*self.raw()).utilityStmt).unwrap_unchecked() }
    }

    #[inline]
    pub fn tag(self) -> NodeTag {
        self.node().tag()
    }

    /// Another parse tree at the same position in the source text.
    pub fn with_node(self, node: impl Into<NodeRef>) -> Self {
        // SAFETY: copies a well-formed structure, and replaces one child with a handle's node.
        unsafe { Self::new(Ref::alloc(PlannedStmt { utilityStmt: node.into().raw(), ..*self.planned() }).raw()) }
    }

    /// A deep copy, without an error guard.
    ///
    /// # Safety
    /// No Rust frame up to PostgreSQL's call may own anything.
    #[inline]
    pub unsafe fn copy_unguarded(self) -> Self {
        // SAFETY: the copy of a utility statement is one, and an error skips no destructor.
        unsafe { Self::new(unguarded::copyObjectImpl(self.raw().cast()).cast()) }
    }

    /// Executes a statement that takes no parameters and returns no rows, through all hooks. It may be modified.
    pub fn execute(self, Origin { text, context }: Origin) {
        // SAFETY: the statement and its text come from handles. Parameters, environment and completion are optional.
        unsafe {
            pg_sys::ProcessUtility(
                self.raw(),
                text,
                false,
                context,
                null_mut(),
                null_mut(),
                pg_sys::None_Receiver,
                null_mut(),
            )
        }
    }
}

/// A statement's source text and calling context. Invariant: the text is a C string that outlives the handle.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Origin {
    text: *const c_char,
    context: ProcessUtilityContext::Type,
}

impl Origin {
    /// # Safety
    /// Both must be the arguments of a utility hook that returns after the handle's last use.
    #[inline]
    pub unsafe fn new(text: *const c_char, context: ProcessUtilityContext::Type) -> Self {
        Self { text, context }
    }

    #[inline]
    pub fn is_top_level(self) -> bool {
        self.context == ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL
    }

    #[inline]
    pub fn is_subcommand(self) -> bool {
        self.context == ProcessUtilityContext::PROCESS_UTILITY_SUBCOMMAND
    }

    /// For a complete statement that runs within this one.
    pub fn nested(self) -> Self {
        Self { context: ProcessUtilityContext::PROCESS_UTILITY_QUERY, ..self }
    }

    /// The whole text, which may hold several statements.
    pub fn text(&self) -> &CStr {
        // SAFETY: by the type's invariant, `text` is a live C string.
        unsafe { CStr::from_ptr(self.text) }
    }

    /// The part of the text that belongs to one statement.
    pub fn text_of(self, statement: UtilityPlan) -> String {
        // SAFETY: `text` is a live C string, and the statement's position is clamped to its length.
        unsafe { crate::statement::own_text(&statement.planned(), self.text) }
    }
}

/// Switches to the memory of the running portal, which survives the commits of a top-level statement.
pub fn switch_to_portal_context() {
    // SAFETY: the variable is a live context or null, which `of` rejects.
    unsafe { Context::of(pg_sys::PortalContext) }.switch_to();
}
