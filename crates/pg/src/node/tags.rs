//! The node tags that prove the layout of each structure.

use crate::pg_sys::{self, NodeTag};

/// A node structure that [`super::NodeRef::cast`] can return.
///
/// # Safety
/// Every node with one of `TAGS` must have the layout of `Self`.
pub unsafe trait Tagged {
    const TAGS: &[NodeTag];
}

macro_rules! tagged {
    ($($node:ident: $($tag:ident)|*,)*) => {$(
        // SAFETY: the pairs of structure and tag are those of PostgreSQL's headers in nodes/.
        unsafe impl Tagged for pg_sys::$node {
            const TAGS: &[NodeTag] = &[$(NodeTag::$tag),*];
        }
    )*};
}

tagged! {
    Agg: T_Agg,
    AggPath: T_AggPath,
    Aggref: T_Aggref,
    Alias: T_Alias,
    AlternativeSubPlan: T_AlternativeSubPlan,
    Append: T_Append,
    AppendPath: T_AppendPath,
    AppendRelInfo: T_AppendRelInfo,
    ArrayCoerceExpr: T_ArrayCoerceExpr,
    ArrayExpr: T_ArrayExpr,
    BitmapAnd: T_BitmapAnd,
    BitmapHeapPath: T_BitmapHeapPath,
    BitmapHeapScan: T_BitmapHeapScan,
    BitmapIndexScan: T_BitmapIndexScan,
    BitmapOr: T_BitmapOr,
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
    CteScan: T_CteScan,
    CurrentOfExpr: T_CurrentOfExpr,
    CustomPath: T_CustomPath,
    CustomScan: T_CustomScan,
    EquivalenceClass: T_EquivalenceClass,
    EquivalenceMember: T_EquivalenceMember,
    FieldSelect: T_FieldSelect,
    FieldStore: T_FieldStore,
    ForeignKeyOptInfo: T_ForeignKeyOptInfo,
    FromExpr: T_FromExpr,
    FuncExpr: T_FuncExpr,
    FunctionScan: T_FunctionScan,
    Gather: T_Gather,
    GatherMerge: T_GatherMerge,
    GatherMergePath: T_GatherMergePath,
    GatherPath: T_GatherPath,
    GroupingFunc: T_GroupingFunc,
    Hash: T_Hash,
    HashJoin: T_HashJoin,
    HashPath: T_HashPath,
    IncrementalSort: T_IncrementalSort,
    IncrementalSortPath: T_IncrementalSortPath,
    IndexElem: T_IndexElem,
    IndexOnlyScan: T_IndexOnlyScan,
    IndexOptInfo: T_IndexOptInfo,
    IndexPath: T_IndexPath,
    IndexScan: T_IndexScan,
    Integer: T_Integer,
    JoinExpr: T_JoinExpr,
    Limit: T_Limit,
    LimitPath: T_LimitPath,
    List: T_List,
    LockRows: T_LockRows,
    Material: T_Material,
    MaterialPath: T_MaterialPath,
    Memoize: T_Memoize,
    MemoizePath: T_MemoizePath,
    MergeAction: T_MergeAction,
    MergeAppend: T_MergeAppend,
    MergeAppendPath: T_MergeAppendPath,
    MergeJoin: T_MergeJoin,
    MergePath: T_MergePath,
    MinMaxExpr: T_MinMaxExpr,
    ModifyTable: T_ModifyTable,
    NamedArgExpr: T_NamedArgExpr,
    NestLoop: T_NestLoop,
    NestLoopParam: T_NestLoopParam,
    NestPath: T_NestPath,
    NextValueExpr: T_NextValueExpr,
    NullTest: T_NullTest,
    OnConflictExpr: T_OnConflictExpr,
    Param: T_Param,
    PartitionedRelPruneInfo: T_PartitionedRelPruneInfo,
    PathKey: T_PathKey,
    PathTarget: T_PathTarget,
    PlaceHolderVar: T_PlaceHolderVar,
    PlanInvalItem: T_PlanInvalItem,
    PlanRowMark: T_PlanRowMark,
    PlannedStmt: T_PlannedStmt,
    PlannerInfo: T_PlannerInfo,
    ProjectSet: T_ProjectSet,
    ProjectionPath: T_ProjectionPath,
    Query: T_Query,
    RangeTblEntry: T_RangeTblEntry,
    RangeTblFunction: T_RangeTblFunction,
    RangeTblRef: T_RangeTblRef,
    RecursiveUnion: T_RecursiveUnion,
    RelOptInfo: T_RelOptInfo,
    RelabelType: T_RelabelType,
    RestrictInfo: T_RestrictInfo,
    Result: T_Result,
    RowCompareExpr: T_RowCompareExpr,
    RowExpr: T_RowExpr,
    RowMarkClause: T_RowMarkClause,
    SQLValueFunction: T_SQLValueFunction,
    ScalarArrayOpExpr: T_ScalarArrayOpExpr,
    SeqScan: T_SeqScan,
    SetOp: T_SetOp,
    SetOperationStmt: T_SetOperationStmt,
    SetToDefault: T_SetToDefault,
    Sort: T_Sort,
    SortGroupClause: T_SortGroupClause,
    SortPath: T_SortPath,
    SpecialJoinInfo: T_SpecialJoinInfo,
    SubLink: T_SubLink,
    SubPlan: T_SubPlan,
    SubqueryScan: T_SubqueryScan,
    SubqueryScanPath: T_SubqueryScanPath,
    SubscriptingRef: T_SubscriptingRef,
    SupportRequestRows: T_SupportRequestRows,
    TargetEntry: T_TargetEntry,
    Var: T_Var,
    WindowAgg: T_WindowAgg,
    WindowAggPath: T_WindowAggPath,
    WindowClause: T_WindowClause,
    WindowFunc: T_WindowFunc,
    WithCheckOption: T_WithCheckOption,
    // Structures that several kinds of nodes start with.
    OpExpr: T_OpExpr | T_DistinctExpr | T_NullIfExpr,
    Path: T_Path | T_IndexPath | T_BitmapHeapPath | T_BitmapAndPath | T_BitmapOrPath | T_TidPath | T_TidRangePath
        | T_SubqueryScanPath | T_ForeignPath | T_CustomPath | T_NestPath | T_MergePath | T_HashPath | T_AppendPath
        | T_MergeAppendPath | T_GroupResultPath | T_MaterialPath | T_MemoizePath | T_UniquePath | T_GatherPath
        | T_GatherMergePath | T_ProjectionPath | T_ProjectSetPath | T_SortPath | T_IncrementalSortPath | T_GroupPath
        | T_UpperUniquePath | T_AggPath | T_GroupingSetsPath | T_MinMaxAggPath | T_WindowAggPath | T_SetOpPath
        | T_RecursiveUnionPath | T_LockRowsPath | T_ModifyTablePath | T_LimitPath,
    JoinPath: T_NestPath | T_MergePath | T_HashPath,
    Plan: T_SeqScan | T_SampleScan | T_IndexScan | T_IndexOnlyScan | T_BitmapIndexScan | T_BitmapHeapScan | T_TidScan
        | T_TidRangeScan | T_SubqueryScan | T_FunctionScan | T_ValuesScan | T_TableFuncScan | T_CteScan
        | T_NamedTuplestoreScan | T_WorkTableScan | T_ForeignScan | T_CustomScan | T_Result | T_ProjectSet
        | T_ModifyTable | T_Append | T_MergeAppend | T_RecursiveUnion | T_BitmapAnd | T_BitmapOr | T_NestLoop
        | T_MergeJoin | T_HashJoin | T_Material | T_Memoize | T_Sort | T_IncrementalSort | T_Group | T_Agg
        | T_WindowAgg | T_Unique | T_Gather | T_GatherMerge | T_Hash | T_SetOp | T_LockRows | T_Limit,
    Scan: T_SeqScan | T_SampleScan | T_IndexScan | T_IndexOnlyScan | T_BitmapIndexScan | T_BitmapHeapScan | T_TidScan
        | T_TidRangeScan | T_SubqueryScan | T_FunctionScan | T_ValuesScan | T_TableFuncScan | T_CteScan
        | T_NamedTuplestoreScan | T_WorkTableScan | T_ForeignScan | T_CustomScan,
    Join: T_NestLoop | T_MergeJoin | T_HashJoin,
    // Abstract types: a typed handle converts to a node, but no node converts to them.
    Expr: ,
    Node: ,
}
