//! Nodes as enums, so that `match` checks the tag and downcasts in one step.

use super::{NodeRef, Ref};
use crate::pg_sys::{self, NodeTag, Path, Plan};

macro_rules! view {
    ($(#[$doc:meta])* $view:ident of $handle:ty; $($node:ident: $tag:ident,)*) => {
        $(#[$doc])*
        #[derive(Clone, Copy)]
        #[allow(dead_code, reason = "some kinds are only recognized, and their fields are never read")]
        pub enum $view {
            $($node(Ref<pg_sys::$node>),)*
            Other,
        }

        impl $handle {
            #[inline]
            pub fn view(self) -> $view {
                let node = NodeRef::from(self);
                match node.tag() {
                    $(NodeTag::$tag => node.cast().map_or($view::Other, $view::$node),)*
                    _ => $view::Other,
                }
            }
        }
    };
}

view! {
    /// An expression, or a part of a query.
    View of NodeRef;
    Aggref: T_Aggref,
    AlternativeSubPlan: T_AlternativeSubPlan,
    ArrayCoerceExpr: T_ArrayCoerceExpr,
    ArrayExpr: T_ArrayExpr,
    BoolExpr: T_BoolExpr,
    BooleanTest: T_BooleanTest,
    CaseExpr: T_CaseExpr,
    CaseTestExpr: T_CaseTestExpr,
    CaseWhen: T_CaseWhen,
    CoalesceExpr: T_CoalesceExpr,
    CoerceToDomain: T_CoerceToDomain,
    CoerceViaIO: T_CoerceViaIO,
    CollateExpr: T_CollateExpr,
    CommonTableExpr: T_CommonTableExpr,
    Const: T_Const,
    ConvertRowtypeExpr: T_ConvertRowtypeExpr,
    CurrentOfExpr: T_CurrentOfExpr,
    DistinctExpr: T_DistinctExpr,
    FieldSelect: T_FieldSelect,
    FieldStore: T_FieldStore,
    FromExpr: T_FromExpr,
    FuncExpr: T_FuncExpr,
    GroupingFunc: T_GroupingFunc,
    JoinExpr: T_JoinExpr,
    List: T_List,
    MergeAction: T_MergeAction,
    MinMaxExpr: T_MinMaxExpr,
    NamedArgExpr: T_NamedArgExpr,
    NextValueExpr: T_NextValueExpr,
    NullIfExpr: T_NullIfExpr,
    NullTest: T_NullTest,
    OnConflictExpr: T_OnConflictExpr,
    OpExpr: T_OpExpr,
    Param: T_Param,
    PlaceHolderVar: T_PlaceHolderVar,
    Query: T_Query,
    RangeTblEntry: T_RangeTblEntry,
    RangeTblFunction: T_RangeTblFunction,
    RangeTblRef: T_RangeTblRef,
    RelabelType: T_RelabelType,
    RestrictInfo: T_RestrictInfo,
    RowCompareExpr: T_RowCompareExpr,
    RowExpr: T_RowExpr,
    SQLValueFunction: T_SQLValueFunction,
    ScalarArrayOpExpr: T_ScalarArrayOpExpr,
    SetOperationStmt: T_SetOperationStmt,
    SetToDefault: T_SetToDefault,
    SortGroupClause: T_SortGroupClause,
    SubLink: T_SubLink,
    SubPlan: T_SubPlan,
    SubscriptingRef: T_SubscriptingRef,
    TargetEntry: T_TargetEntry,
    Var: T_Var,
    WindowClause: T_WindowClause,
    WindowFunc: T_WindowFunc,
    WithCheckOption: T_WithCheckOption,
}

view! {
    PathView of Ref<Path>;
    AggPath: T_AggPath,
    AppendPath: T_AppendPath,
    BitmapHeapPath: T_BitmapHeapPath,
    CustomPath: T_CustomPath,
    GatherMergePath: T_GatherMergePath,
    GatherPath: T_GatherPath,
    HashPath: T_HashPath,
    IncrementalSortPath: T_IncrementalSortPath,
    IndexPath: T_IndexPath,
    LimitPath: T_LimitPath,
    MaterialPath: T_MaterialPath,
    MemoizePath: T_MemoizePath,
    MergeAppendPath: T_MergeAppendPath,
    MergePath: T_MergePath,
    NestPath: T_NestPath,
    ProjectionPath: T_ProjectionPath,
    SortPath: T_SortPath,
    SubqueryScanPath: T_SubqueryScanPath,
    WindowAggPath: T_WindowAggPath,
}

view! {
    PlanView of Ref<Plan>;
    Agg: T_Agg,
    Append: T_Append,
    BitmapAnd: T_BitmapAnd,
    BitmapHeapScan: T_BitmapHeapScan,
    BitmapIndexScan: T_BitmapIndexScan,
    BitmapOr: T_BitmapOr,
    CteScan: T_CteScan,
    CustomScan: T_CustomScan,
    Gather: T_Gather,
    GatherMerge: T_GatherMerge,
    Hash: T_Hash,
    HashJoin: T_HashJoin,
    IncrementalSort: T_IncrementalSort,
    IndexOnlyScan: T_IndexOnlyScan,
    IndexScan: T_IndexScan,
    Limit: T_Limit,
    LockRows: T_LockRows,
    Material: T_Material,
    Memoize: T_Memoize,
    MergeAppend: T_MergeAppend,
    MergeJoin: T_MergeJoin,
    ModifyTable: T_ModifyTable,
    NestLoop: T_NestLoop,
    ProjectSet: T_ProjectSet,
    RecursiveUnion: T_RecursiveUnion,
    Result: T_Result,
    SeqScan: T_SeqScan,
    SetOp: T_SetOp,
    Sort: T_Sort,
    SubqueryScan: T_SubqueryScan,
    WindowAgg: T_WindowAgg,
}

/// Downcasts to exactly one kind: unlike `cast::<OpExpr>()`, `as_op` rejects DISTINCT and NULLIF.
macro_rules! downcasts {
    ($($name:ident: $node:ident,)*) => {$(
        #[inline]
        pub fn $name(self) -> Option<Ref<pg_sys::$node>> {
            self.cast().filter(|_| self.tag() == <pg_sys::$node as super::Tagged>::TAGS[0])
        }
    )*};
}

impl NodeRef {
    downcasts! {
        as_var: Var,
        as_const: Const,
        as_param: Param,
        as_op: OpExpr,
        as_func: FuncExpr,
        as_aggref: Aggref,
        as_bool_expr: BoolExpr,
        as_sublink: SubLink,
        as_query: Query,
        as_join: JoinExpr,
        as_table_ref: RangeTblRef,
    }
}
