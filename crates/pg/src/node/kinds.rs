//! The kinds of statements, range table entries, joins and other nodes, which the bindings have only as integers.

use super::{FieldValue, Ref};
use crate::pg_sys;

/// An enum for a C enum, and the method that reads it from each structure.
macro_rules! kinds {
    ($($kind:ident: $raw:ident { $($variant:ident: $constant:ident,)* } $($node:ident.$method:ident: $field:ident),*;)*) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $kind {
            $($variant,)*
            Other(pg_sys::$raw::Type),
        }

        impl $kind {
            #[inline]
            pub fn of(raw: pg_sys::$raw::Type) -> Self {
                match raw {
                    $(pg_sys::$raw::$constant => Self::$variant,)*
                    other => Self::Other(other),
                }
            }

            #[inline]
            pub fn raw(self) -> pg_sys::$raw::Type {
                match self {
                    $(Self::$variant => pg_sys::$raw::$constant,)*
                    Self::Other(raw) => raw,
                }
            }
        }

        impl FieldValue<pg_sys::$raw::Type> for $kind {
            fn into_field(self) -> pg_sys::$raw::Type {
                self.raw()
            }
        }

        $(impl Ref<pg_sys::$node> {
            #[inline]
            pub fn $method(self) -> $kind {
                $kind::of(self.$field)
            }
        })*
    )*};
}

kinds! {
    Command: CmdType {
        Select: CMD_SELECT,
        Insert: CMD_INSERT,
        Update: CMD_UPDATE,
        Delete: CMD_DELETE,
        Merge: CMD_MERGE,
        Utility: CMD_UTILITY,
        Nothing: CMD_NOTHING,
    }
    Query.command: commandType, PlannedStmt.command: commandType, MergeAction.command: commandType,
    ModifyTable.command: operation;

    EntryKind: RTEKind {
        Relation: RTE_RELATION,
        Subquery: RTE_SUBQUERY,
        Join: RTE_JOIN,
        Function: RTE_FUNCTION,
        TableFunction: RTE_TABLEFUNC,
        Values: RTE_VALUES,
        Cte: RTE_CTE,
        NamedTuplestore: RTE_NAMEDTUPLESTORE,
        Result: RTE_RESULT,
    }
    RangeTblEntry.kind: rtekind, RelOptInfo.entry_kind: rtekind;

    JoinKind: JoinType {
        Inner: JOIN_INNER,
        Left: JOIN_LEFT,
        Full: JOIN_FULL,
        Right: JOIN_RIGHT,
        Semi: JOIN_SEMI,
        Anti: JOIN_ANTI,
        UniqueOuter: JOIN_UNIQUE_OUTER,
        UniqueInner: JOIN_UNIQUE_INNER,
    }
    JoinExpr.kind: jointype, SpecialJoinInfo.kind: jointype, RangeTblEntry.join_kind: jointype;

    SubLinkKind: SubLinkType {
        Exists: EXISTS_SUBLINK,
        All: ALL_SUBLINK,
        Any: ANY_SUBLINK,
        Scalar: EXPR_SUBLINK,
        MultiAssignment: MULTIEXPR_SUBLINK,
        Array: ARRAY_SUBLINK,
        Cte: CTE_SUBLINK,
    }
    SubLink.kind: subLinkType, SubPlan.kind: subLinkType;
}

/// Methods that test a field for one constant.
macro_rules! predicates {
    ($($node:ident.$field:ident: $raw:ident { $($name:ident: $constant:ident),* })*) => {$(
        impl Ref<pg_sys::$node> {$(
            #[inline]
            pub fn $name(self) -> bool {
                self.$field == pg_sys::$raw::$constant
            }
        )*}
    )*};
}

predicates! {
    BoolExpr.boolop: BoolExprType { is_and: AND_EXPR, is_or: OR_EXPR, is_not: NOT_EXPR }
    NullTest.nulltesttype: NullTestType { tests_for_null: IS_NULL }
    Param.paramkind: ParamKind { is_external: PARAM_EXTERN, is_exec: PARAM_EXEC, is_sublink_output: PARAM_SUBLINK }
    Query.commandType: CmdType { is_select: CMD_SELECT }
    Query.limitOption: LimitOption { has_ties: LIMIT_OPTION_WITH_TIES }
    RangeTblEntry.rtekind: RTEKind { is_relation: RTE_RELATION, is_subquery: RTE_SUBQUERY, is_cte: RTE_CTE, is_join: RTE_JOIN }
    RelOptInfo.reloptkind: RelOptKind {
        is_base: RELOPT_BASEREL, is_member: RELOPT_OTHER_MEMBER_REL, is_join: RELOPT_JOINREL, is_upper: RELOPT_UPPER_REL
    }
}
