//! The existing objects, other than relations and their parts, that a utility statement changes.

use super::parse_tree::{self, string};
use super::{NodeRef, Ref, child, children, field, items};
use crate::LockMode;
use crate::catalog::{Catalog, Object, lookup};
use crate::node::{NodeList, construct};
use crate::pg_sys::{self, NodeTag, ObjectType, ObjectType::*, Oid};
use crate::server::database;
use std::ffi::CString;

/// The kind of object in a statement that can name several kinds.
pub fn kind(statement: NodeRef) -> Option<ObjectType::Type> {
    macro_rules! first {
        ($($node:ident.$field:ident),*) => { None$(.or_else(|| statement.cast::<pg_sys::$node>().map(|node| node.$field)))* };
    }
    first!(
        AlterExtensionContentsStmt.objtype,
        AlterObjectDependsStmt.objectType,
        AlterObjectSchemaStmt.objectType,
        AlterOwnerStmt.objectType,
        AlterTableStmt.objtype,
        CommentStmt.objtype,
        DefineStmt.kind,
        DropStmt.removeType,
        GrantStmt.objtype,
        RenameStmt.renameType
    )
}

/// What a statement alters, replaces or grants privileges on, and the relations of a GRANT. Call it before the statement runs.
pub fn changed(statement: NodeRef) -> Vec<Object> {
    if let Some(grant) = statement.cast::<pg_sys::GrantStmt>() {
        return children!(grant.objects).into_iter().filter_map(|name| granted_on(grant, name)).collect();
    }
    if let Some(reassign) = statement.cast::<pg_sys::ReassignOwnedStmt>() {
        return items!(reassign.roles, RoleSpec).filter_map(role).collect();
    }
    changed_object(statement).into_iter().collect()
}

fn changed_object(statement: NodeRef) -> Option<Object> {
    /// `name!(Statement.field)`: the node in a field.
    macro_rules! name {
        ($node:ident.$field:ident) => {{
            let node = statement.cast::<pg_sys::$node>()?;
            child!(node.$field)?
        }};
    }
    /// The same for a field that holds a string.
    macro_rules! word {
        ($node:ident.$field:ident) => {{
            let node = statement.cast::<pg_sys::$node>()?;
            word(&string!(node.$field)?)?
        }};
    }
    let this_database = Some((pg_sys::DatabaseRelationId, database::current()));
    match statement.tag() {
        NodeTag::T_AlterDatabaseStmt | NodeTag::T_AlterDatabaseSetStmt => this_database,
        NodeTag::T_AlterDomainStmt => find(OBJECT_TYPE, name!(AlterDomainStmt.typeName)),
        NodeTag::T_AlterEnumStmt => find(OBJECT_TYPE, name!(AlterEnumStmt.typeName)),
        NodeTag::T_AlterExtensionContentsStmt => find(kind(statement)?, name!(AlterExtensionContentsStmt.object)),
        NodeTag::T_AlterExtensionStmt => find(OBJECT_EXTENSION, word!(AlterExtensionStmt.extname)),
        NodeTag::T_AlterFdwStmt => find(OBJECT_FDW, word!(AlterFdwStmt.fdwname)),
        NodeTag::T_AlterFunctionStmt => {
            find(statement.cast::<pg_sys::AlterFunctionStmt>()?.objtype, name!(AlterFunctionStmt.func))
        }
        NodeTag::T_AlterObjectDependsStmt => find(kind(statement)?, name!(AlterObjectDependsStmt.object)),
        NodeTag::T_AlterObjectSchemaStmt => find(kind(statement)?, name!(AlterObjectSchemaStmt.object)),
        NodeTag::T_AlterOpFamilyStmt => {
            let parts = name!(AlterOpFamilyStmt.opfamilyname).list_members();
            find(OBJECT_OPFAMILY, joined([word!(AlterOpFamilyStmt.amname)].into_iter().chain(parts))?)
        }
        NodeTag::T_AlterOperatorStmt => find(OBJECT_OPERATOR, name!(AlterOperatorStmt.opername)),
        NodeTag::T_AlterOwnerStmt => find(kind(statement)?, name!(AlterOwnerStmt.object)),
        NodeTag::T_AlterRoleSetStmt => {
            let alter = statement.cast::<pg_sys::AlterRoleSetStmt>()?;
            field!(alter.role).map_or(this_database, role)
        }
        NodeTag::T_AlterRoleStmt => role(name!(AlterRoleStmt.role).cast()?),
        NodeTag::T_AlterTSConfigurationStmt => find(OBJECT_TSCONFIGURATION, name!(AlterTSConfigurationStmt.cfgname)),
        NodeTag::T_AlterTSDictionaryStmt => find(OBJECT_TSDICTIONARY, name!(AlterTSDictionaryStmt.dictname)),
        NodeTag::T_AlterTableStmt => row_type(name!(AlterTableStmt.relation)),
        NodeTag::T_AlterTypeStmt => find(OBJECT_TYPE, name!(AlterTypeStmt.typeName)),
        NodeTag::T_CommentStmt => find(kind(statement)?, name!(CommentStmt.object)),
        NodeTag::T_CreateFunctionStmt => {
            let create = statement.cast::<pg_sys::CreateFunctionStmt>().filter(|create| create.replace)?;
            replaced_routine(name!(CreateFunctionStmt.funcname), input_types(children!(create.parameters)))
        }
        NodeTag::T_CreatePLangStmt if statement.cast::<pg_sys::CreatePLangStmt>()?.replace => {
            find(OBJECT_LANGUAGE, word!(CreatePLangStmt.plname))
        }
        NodeTag::T_CreateTransformStmt if statement.cast::<pg_sys::CreateTransformStmt>()?.replace => {
            find(OBJECT_TRANSFORM, joined([name!(CreateTransformStmt.type_name), word!(CreateTransformStmt.lang)])?)
        }
        NodeTag::T_DefineStmt => {
            let define = statement.cast::<pg_sys::DefineStmt>().filter(|define| define.replace)?;
            replaced_routine(name!(DefineStmt.defnames), aggregated_types(define))
        }
        NodeTag::T_RenameStmt => match kind(statement)? {
            OBJECT_ATTRIBUTE => row_type(name!(RenameStmt.relation)),
            OBJECT_DOMCONSTRAINT => find(OBJECT_TYPE, name!(RenameStmt.object)),
            kind @ (OBJECT_ROLE | OBJECT_SCHEMA) => find(kind, word!(RenameStmt.subname)),
            kind => find(kind, name!(RenameStmt.object)),
        },
        NodeTag::T_SecLabelStmt => find(statement.cast::<pg_sys::SecLabelStmt>()?.objtype, name!(SecLabelStmt.object)),
        NodeTag::T_ViewStmt if statement.cast::<pg_sys::ViewStmt>()?.replace => {
            parse_tree::relation_to_create(name!(ViewStmt.view).cast()?).map(|view| (pg_sys::RelationRelationId, view))
        }
        _ => None,
    }
}

/// One of the names that follow ON in a GRANT. A parameter exists even if nobody has a privilege on it.
pub fn granted_on(grant: Ref<pg_sys::GrantStmt>, name: NodeRef) -> Option<Object> {
    match grant.objtype {
        _ if grant.targtype == pg_sys::GrantTargetType::ACL_TARGET_ALL_IN_SCHEMA => find(OBJECT_SCHEMA, name),
        OBJECT_TABLE | OBJECT_SEQUENCE => Some((pg_sys::RelationRelationId, parse_tree::relation(name.cast())?)),
        OBJECT_PARAMETER_ACL => Some((pg_sys::DatabaseRelationId, database::current())),
        kind => find(kind, name),
    }
}

/// `None` for a missing role, and for PUBLIC.
pub fn role(name: Ref<pg_sys::RoleSpec>) -> Option<Object> {
    if name.is_public() { None } else { Some(Catalog::Role.object(name.role()?)) }
}

/// Looks up a name in the form that the grammar gives to this kind, and keeps the object from being dropped.
pub fn find(kind: ObjectType::Type, name: NodeRef) -> Option<Object> {
    find_and_lock(kind, name, LockMode::AccessShare)
}

/// The objects that a DROP names. Except for relations, they get the statement's own lock, because upgrading a weaker one could deadlock.
pub fn dropped(statement: Ref<pg_sys::DropStmt>) -> Vec<Object> {
    match statement.removeType {
        OBJECT_FOREIGN_TABLE | OBJECT_INDEX | OBJECT_MATVIEW | OBJECT_SEQUENCE | OBJECT_TABLE | OBJECT_VIEW => {
            parse_tree::dropped(statement).map(|relation| (pg_sys::RelationRelationId, relation)).collect()
        }
        kind => {
            let names = children!(statement.objects).into_iter();
            names.filter_map(|name| find_and_lock(kind, name, LockMode::AccessExclusive)).collect()
        }
    }
}

fn find_and_lock(kind: ObjectType::Type, name: NodeRef, lock: LockMode) -> Option<Object> {
    let mut relation = std::ptr::null_mut();
    // SAFETY: the name is the grammar's for this kind, except that some statements name a type with a list.
    let address = unsafe {
        let is_listed_type = [OBJECT_TYPE, OBJECT_DOMAIN].contains(&kind) && name.tag() == NodeTag::T_List;
        let name = if is_listed_type { pg_sys::makeTypeNameFromNameList(name.raw()).cast() } else { name.raw() };
        let address = pg_sys::get_object_address(kind, name, &mut relation, lock as _, true);
        if !relation.is_null() {
            pg_sys::relation_close(relation, pg_sys::NoLock as _);
        }
        address
    };
    existing((address.classId, address.objectId))
}

fn existing(object: Object) -> Option<Object> {
    (object.1 != Oid::INVALID).then_some(object)
}

fn row_type(name: NodeRef) -> Option<Object> {
    let relation = parse_tree::relation(name.cast())?;
    existing((pg_sys::TypeRelationId, lookup::row_type(relation)))
}

fn word(text: &str) -> Option<NodeRef> {
    Some(construct::string(&CString::new(text).unwrap_or_default()))
}

fn joined(parts: impl IntoIterator<Item = NodeRef>) -> Option<NodeRef> {
    NodeList::of(parts).node()
}

fn input_types(parameters: Vec<NodeRef>) -> Vec<NodeRef> {
    use pg_sys::FunctionParameterMode::{FUNC_PARAM_OUT, FUNC_PARAM_TABLE};
    let parameters = parameters.into_iter().filter_map(NodeRef::cast::<pg_sys::FunctionParameter>);
    let inputs = parameters.filter(|parameter| ![FUNC_PARAM_OUT, FUNC_PARAM_TABLE].contains(&parameter.mode));
    inputs.filter_map(|parameter| child!(parameter.argType)).collect()
}

/// The old syntax has the option BASETYPE instead of a parameter list, where ANY means no argument.
fn aggregated_types(define: Ref<pg_sys::DefineStmt>) -> Vec<NodeRef> {
    if !define.oldstyle {
        return input_types(
            field!(define.args).and_then(|args| args.member(1)).map_or_else(Vec::new, NodeRef::list_members),
        );
    }
    let base =
        items!(define.definition, DefElem).filter(|option| string!(option.defname).as_deref() == Some("basetype"));
    // SAFETY: both functions raise an error for an option without a suitable argument.
    base.filter_map(|option| unsafe {
        let is_any =
            std::ffi::CStr::from_ptr(pg_sys::defGetString(option.raw())).to_bytes().eq_ignore_ascii_case(b"any");
        NodeRef::new(pg_sys::defGetTypeName(option.raw())).filter(|_| !is_any)
    })
    .collect()
}

/// The routine with these argument types in the schema where CREATE would put it.
fn replaced_routine(name: NodeRef, types: Vec<NodeRef>) -> Option<Object> {
    // SAFETY: `name` is a qualified name, and `types` are TypeName nodes. The lookups accept missing types and routines.
    let found = unsafe {
        let mut routine = std::ptr::null_mut();
        let schema = pg_sys::get_namespace_name(pg_sys::QualifiedNameGetCreationNamespace(name.raw(), &mut routine));
        let name = crate::compat::list([schema, routine].map(|part| pg_sys::makeString(part)));
        let look_up = |name: &NodeRef| pg_sys::LookupTypeNameOid(std::ptr::null_mut(), name.raw(), true);
        let types: Vec<Oid> = types.iter().map(look_up).collect();
        pg_sys::LookupFuncName(name, i32::try_from(types.len()).ok()?, types.as_ptr(), true)
    };
    existing((pg_sys::ProcedureRelationId, found))
}
