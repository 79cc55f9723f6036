//! What SQL text names, according to PostgreSQL's parser. Nothing is looked up or locked.

use crate::memory::stack;
use crate::node::NodeRef;
use crate::pg_sys::{self, List, Node, NodeTag};
use std::ffi::{CStr, CString, c_char, c_void};

/// A name as it is written, after case folding.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Name {
    pub schema: Option<CString>,
    pub name: CString,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Mention {
    /// It may also be a CTE.
    Relation(Name),
    /// The relation that a statement modifies.
    Target(Name),
    /// A call or a cast, with those of its arguments that are string literals.
    Call {
        function: Name,
        literals: Vec<Option<CString>>,
    },
    Operator(CString),
    Type(Name),
    /// The first part of a column reference.
    Identifier(CString),
    /// A name after a dot: a column, or a function of one argument.
    Field(CString),
    Literal(CString),
    /// SET or RESET of a setting; `None` for all.
    Set(Option<CString>),
    Show(CString),
    /// COMMIT, ROLLBACK and the other transaction statements.
    TransactionControl,
    /// A statement that opens or uses a cursor.
    Cursor,
    /// Any other utility statement, by its command tag. Its contents are not listed.
    Command(String),
}

/// Raises the parser's errors, after which no resource is held but memory.
pub fn mentions(sql: &CStr) -> Vec<Mention> {
    let mut found = Vec::new();
    // SAFETY: the parser reads a terminated string, and returns a list of `RawStmt`, each with a raw statement.
    unsafe {
        for raw in NodeRef::members(pg_sys::raw_parser(sql.as_ptr(), pg_sys::RawParseMode::RAW_PARSE_DEFAULT)) {
            statement((*raw.raw::<pg_sys::RawStmt>()).stmt, &mut found);
        }
    }
    found
}

/// # Safety
/// `node` must be a statement from the raw parser.
unsafe fn statement(node: *mut Node, found: &mut Vec<Mention>) {
    use NodeTag::*;
    // SAFETY: each cast follows the node's tag, and the children of a raw node are raw nodes.
    unsafe {
        match (*node).type_ {
            T_SelectStmt | T_InsertStmt | T_UpdateStmt | T_DeleteStmt | T_MergeStmt => visit(node, found),
            T_CallStmt => visit((*node.cast::<pg_sys::CallStmt>()).funccall.cast(), found),
            T_ExplainStmt => statement((*node.cast::<pg_sys::ExplainStmt>()).query, found),
            T_LockStmt => visit((*node.cast::<pg_sys::LockStmt>()).relations.cast(), found),
            T_VariableSetStmt => found.push(Mention::Set(text((*node.cast::<pg_sys::VariableSetStmt>()).name))),
            T_VariableShowStmt => {
                found.extend(text((*node.cast::<pg_sys::VariableShowStmt>()).name).map(Mention::Show));
            }
            T_TransactionStmt => found.push(Mention::TransactionControl),
            T_DeclareCursorStmt => {
                found.push(Mention::Cursor);
                statement((*node.cast::<pg_sys::DeclareCursorStmt>()).query, found);
            }
            T_FetchStmt | T_ClosePortalStmt => found.push(Mention::Cursor),
            _ => {
                let tag = CStr::from_ptr(pg_sys::GetCommandTagName(pg_sys::CreateCommandTag(node)));
                found.push(Mention::Command(tag.to_string_lossy().into_owned()));
            }
        }
    }
}

/// # Safety
/// `node` must be null, or part of a raw query.
unsafe fn visit(node: *mut Node, found: &mut Vec<Mention>) {
    #[pgrx::pg_guard]
    unsafe extern "C-unwind" fn visit_child(child: *mut Node, found: *mut c_void) -> bool {
        // SAFETY: the walker passes parts of the same query, and the vector that it was given.
        unsafe { visit(child, &mut *found.cast::<Vec<Mention>>()) };
        false
    }
    if node.is_null() {
        return;
    }
    stack::check_depth();
    // SAFETY: the node is raw, and `found` outlives the walk.
    unsafe {
        describe(node, found);
        pg_sys::raw_expression_tree_walker(node, Some(visit_child), std::ptr::from_mut(found).cast());
    }
}

/// Adds what one node names, without its children.
///
/// # Safety
/// `node` must be part of a raw query.
unsafe fn describe(node: *mut Node, found: &mut Vec<Mention>) {
    use NodeTag::*;
    // SAFETY: each cast follows the node's tag, and the lists that are read hold raw nodes.
    unsafe {
        let target = |relation: *mut pg_sys::RangeVar| relation_name(relation).map(Mention::Target);
        let operator = |parts: *mut List| qualified_name(parts).map(|name| Mention::Operator(name.name));
        match (*node).type_ {
            T_RangeVar => found.extend(relation_name(node.cast()).map(Mention::Relation)),
            T_InsertStmt => found.extend(target((*node.cast::<pg_sys::InsertStmt>()).relation)),
            T_UpdateStmt => found.extend(target((*node.cast::<pg_sys::UpdateStmt>()).relation)),
            T_DeleteStmt => found.extend(target((*node.cast::<pg_sys::DeleteStmt>()).relation)),
            T_MergeStmt => found.extend(target((*node.cast::<pg_sys::MergeStmt>()).relation)),
            T_IntoClause => found.push(Mention::Command("SELECT INTO".into())),
            T_CurrentOfExpr => found.push(Mention::Cursor),
            T_FuncCall => {
                let call = &*node.cast::<pg_sys::FuncCall>();
                let literals = NodeRef::members(call.args).into_iter().map(|it| literal(it.raw())).collect();
                found.extend(qualified_name(call.funcname).map(|function| Mention::Call { function, literals }));
            }
            T_TypeCast => {
                let cast = &*node.cast::<pg_sys::TypeCast>();
                let is_regclass = |name: &Name| name.name.as_c_str() == c"regclass";
                if let Some(function) = qualified_name((*cast.typeName).names).filter(is_regclass) {
                    found.push(Mention::Call { function, literals: vec![literal(cast.arg)] });
                }
            }
            T_TypeName => found.extend(qualified_name((*node.cast::<pg_sys::TypeName>()).names).map(Mention::Type)),
            T_A_Expr => found.extend(operator((*node.cast::<pg_sys::A_Expr>()).name)),
            T_SubLink => found.extend(operator((*node.cast::<pg_sys::SubLink>()).operName)),
            T_SortBy => found.extend(operator((*node.cast::<pg_sys::SortBy>()).useOp)),
            T_ColumnRef => {
                let mut parts = strings((*node.cast::<pg_sys::ColumnRef>()).fields).into_iter();
                found.extend(parts.next().map(Mention::Identifier));
                found.extend(parts.map(Mention::Field));
            }
            T_A_Indirection => {
                let parts = strings((*node.cast::<pg_sys::A_Indirection>()).indirection);
                found.extend(parts.into_iter().map(Mention::Field));
            }
            T_A_Const => found.extend(literal(node).map(Mention::Literal)),
            _ => {}
        }
    }
}

/// The value of a string literal, also below casts.
///
/// # Safety
/// `node` must be a raw expression.
unsafe fn literal(mut node: *mut Node) -> Option<CString> {
    // SAFETY: each cast follows the node's tag. A constant's value has a tag of its own, unless it is null.
    unsafe {
        while (*node).type_ == NodeTag::T_TypeCast {
            node = (*node.cast::<pg_sys::TypeCast>()).arg;
        }
        if (*node).type_ != NodeTag::T_A_Const {
            return None;
        }
        let constant = &*node.cast::<pg_sys::A_Const>();
        if constant.isnull || constant.val.node.type_ != NodeTag::T_String {
            return None;
        }
        text(constant.val.sval.sval)
    }
}

/// # Safety
/// `relation` must point to a `RangeVar`.
unsafe fn relation_name(relation: *mut pg_sys::RangeVar) -> Option<Name> {
    // SAFETY: its names are null or terminated.
    unsafe { Some(Name { schema: text((*relation).schemaname), name: text((*relation).relname)? }) }
}

/// # Safety
/// `parts` must be a list of nodes.
unsafe fn qualified_name(parts: *mut List) -> Option<Name> {
    // SAFETY: `strings` needs only a list of nodes.
    let mut parts = unsafe { strings(parts) };
    let name = parts.pop()?;
    Some(Name { schema: parts.pop(), name })
}

/// Skips the other members, such as `*` and subscripts.
///
/// # Safety
/// `list` must be a list of nodes.
unsafe fn strings(list: *mut List) -> Vec<CString> {
    // SAFETY: the tag proves that a member is a `String`, whose value is terminated.
    unsafe {
        let members = NodeRef::members(list).into_iter().filter(|member| member.tag() == NodeTag::T_String);
        members.filter_map(|member| text((*member.raw::<pg_sys::String>()).sval)).collect()
    }
}

/// # Safety
/// `pointer` must be null or terminated.
unsafe fn text(pointer: *const c_char) -> Option<CString> {
    // SAFETY: the pointer is not null here, so it is terminated.
    (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer) }.to_owned())
}
