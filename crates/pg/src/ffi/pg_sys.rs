//! pgrx's bindings, with out-of-line versions of the functions that have many callers.
//!
//! pgrx inlines its error guard, about 1.7 kB of machine code, into every call. The functions below shadow pgrx's, so that each
//! guard is compiled once. Add a function when it has three callers or a generic one, and the same signature from 15 to 18.

use std::ffi::{c_char, c_int, c_long, c_void};

pub use pgrx::pg_sys::*;

// Every statement calls these several times. They only access a variable, so they need no guard.
unsafe extern "C-unwind" {
    pub fn ActiveSnapshotSet() -> bool;
    pub fn GetActiveSnapshot() -> Snapshot;
    pub fn GetCurrentStatementStartTimestamp() -> TimestampTz;
    pub fn GetCurrentTransactionNestLevel() -> c_int;
    pub fn GetCurrentTransactionStartTimestamp() -> TimestampTz;
    pub fn GetTopTransactionIdIfAny() -> TransactionId;
    pub fn GetUserIdAndSecContext(userid: *mut Oid, sec_context: *mut c_int);
    pub fn IsInParallelMode() -> bool;
    pub fn IsTransactionBlock() -> bool;
    pub fn NewGUCNestLevel() -> c_int;
    pub fn IsTransactionState() -> bool;
}

macro_rules! out_of_line {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)+) => {$(
        /// # Safety
        /// As for the PostgreSQL function of the same name.
        #[allow(non_snake_case, clippy::too_many_arguments)]
        #[inline(never)]
        pub unsafe fn $name($($argument: $type),*) $(-> $result)? {
            // SAFETY: both functions have the same contract, and the arguments are passed on unchanged.
            unsafe { pgrx::pg_sys::$name($($argument),*) }
        }
    )+};
}

out_of_line! {
    fn AcceptInvalidationMessages();
    fn aclcheck_error(aclerr: AclResult::Type, objtype: ObjectType::Type, objectname: *const c_char);
    fn AcquireExternalFD() -> bool;
    fn add_column_to_pathtarget(target: *mut PathTarget, expr: *mut Expr, sortgroupref: Index);
    fn add_partial_path(parent_rel: *mut RelOptInfo, new_path: *mut Path);
    fn add_path(parent_rel: *mut RelOptInfo, new_path: *mut Path);
    fn AfterTriggerBeginQuery();
    fn AfterTriggerEndQuery(estate: *mut EState);
    fn AggCheckCallContext(fcinfo: FunctionCallInfo, aggcontext: *mut MemoryContext) -> c_int;
    fn AllocSetContextCreateInternal(
        parent: MemoryContext, name: *const c_char, minContextSize: Size, initBlockSize: Size, maxBlockSize: Size
    ) -> MemoryContext;
    fn assign_expr_collations(pstate: *mut ParseState, expr: *mut Node);
    fn AtEOXact_GUC(isCommit: bool, nestLevel: c_int);
    fn BackendPidGetProc(pid: c_int) -> *mut PGPROC;
    fn BecomeLockGroupMember(leader: *mut PGPROC, pid: c_int) -> bool;
    fn BeginInternalSubTransaction(name: *const c_char);
    fn bms_add_member(a: *mut Bitmapset, x: c_int) -> *mut Bitmapset;
    fn bms_equal(a: *const Bitmapset, b: *const Bitmapset) -> bool;
    fn bms_free(a: *mut Bitmapset);
    fn bms_is_member(x: c_int, a: *const Bitmapset) -> bool;
    fn bms_is_subset(a: *const Bitmapset, b: *const Bitmapset) -> bool;
    fn bms_make_singleton(x: c_int) -> *mut Bitmapset;
    fn bms_next_member(a: *const Bitmapset, prevbit: c_int) -> c_int;
    fn bms_overlap(a: *const Bitmapset, b: *const Bitmapset) -> bool;
    fn bms_union(a: *const Bitmapset, b: *const Bitmapset) -> *mut Bitmapset;
    fn build_column_default(rel: Relation, attrno: c_int) -> *mut Node;
    fn build_reloptions(
        reloptions: Datum, validate: bool, kind: relopt_kind::Type, relopt_struct_size: Size,
        relopt_elems: *const relopt_parse_elt, num_relopt_elems: c_int
    ) -> *mut c_void;
    fn BuildIndexInfo(index: Relation) -> *mut IndexInfo;
    fn CatalogTupleInsert(heapRel: Relation, tup: HeapTuple);
    fn CatalogTupleUpdate(heapRel: Relation, otid: ItemPointer, tup: HeapTuple);
    fn ChangeVarNodes(node: *mut Node, rt_index: c_int, new_index: c_int, sublevels_up: c_int);
    fn CheckRelationLockedByMe(relation: Relation, lockmode: LOCKMODE, orstronger: bool) -> bool;
    fn CheckTableNotInUse(rel: Relation, stmt: *const c_char);
    fn clamp_row_est(nrows: f64) -> f64;
    fn clauselist_selectivity(
        root: *mut PlannerInfo, clauses: *mut List, varRelid: c_int, jointype: JoinType::Type, sjinfo: *mut SpecialJoinInfo
    ) -> Selectivity;
    fn CommandCounterIncrement();
    fn CommitTransactionCommand();
    fn ConditionalLockRelationOid(relid: Oid, lockmode: LOCKMODE) -> bool;
    fn contain_mutable_functions(clause: *mut Node) -> bool;
    fn contain_subplans(clause: *mut Node) -> bool;
    fn contain_var_clause(node: *mut Node) -> bool;
    fn contain_vars_of_level(node: *mut Node, levelsup: c_int) -> bool;
    fn contain_volatile_functions(clause: *mut Node) -> bool;
    fn copyObjectImpl(from: *const c_void) -> *mut c_void;
    fn create_empty_pathtarget() -> *mut PathTarget;
    fn CreateDestReceiver(dest: CommandDest::Type) -> *mut DestReceiver;
    fn CreateExecutorState() -> *mut EState;
    fn CreatePartitionDirectory(mcxt: MemoryContext, omit_detached: bool) -> PartitionDirectory;
    fn CreateQueryDesc(
        plannedstmt: *mut PlannedStmt, sourceText: *const c_char, snapshot: Snapshot, crosscheck_snapshot: Snapshot,
        dest: *mut DestReceiver, params: ParamListInfo, queryEnv: *mut QueryEnvironment, instrument_options: c_int
    ) -> *mut QueryDesc;
    fn CreateStandaloneExprContext() -> *mut ExprContext;
    fn deconstruct_array(
        array: *mut ArrayType, elmtype: Oid, elmlen: c_int, elmbyval: bool, elmalign: c_char, elemsp: *mut *mut Datum,
        nullsp: *mut *mut bool, nelemsp: *mut c_int
    );
    fn defGetString(def: *mut DefElem) -> *mut c_char;
    fn deleteDependencyRecordsForClass(classId: Oid, objectId: Oid, refclassId: Oid, deptype: c_char) -> c_long;
    fn deparse_expression(expr: *mut Node, dpcontext: *mut List, forceprefix: bool, showimplicit: bool) -> *mut c_char;
    fn detoast_attr(attr: *mut varlena) -> *mut varlena;
    fn dsm_segment_address(seg: *mut dsm_segment) -> *mut c_void;
    fn equal(a: *const c_void, b: *const c_void) -> bool;
    fn estimate_num_groups(
        root: *mut PlannerInfo, groupExprs: *mut List, input_rows: f64, pgset: *mut *mut List, estinfo: *mut EstimationInfo
    ) -> f64;
    fn examine_variable(root: *mut PlannerInfo, node: *mut Node, varRelid: c_int, vardata: *mut VariableStatData);
    fn ExecARInsertTriggers(
        estate: *mut EState, relinfo: *mut ResultRelInfo, slot: *mut TupleTableSlot, recheckIndexes: *mut List,
        transition_capture: *mut TransitionCaptureState
    );
    fn ExecASInsertTriggers(estate: *mut EState, relinfo: *mut ResultRelInfo, transition_capture: *mut TransitionCaptureState);
    fn ExecClearTuple(slot: *mut TupleTableSlot) -> *mut TupleTableSlot;
    fn ExecCloseRangeTableRelations(estate: *mut EState);
    fn ExecCloseResultRelations(estate: *mut EState);
    fn ExecConstraints(resultRelInfo: *mut ResultRelInfo, slot: *mut TupleTableSlot, estate: *mut EState);
    fn ExecDropSingleTupleTableSlot(slot: *mut TupleTableSlot);
    fn ExecEndNode(node: *mut PlanState);
    fn ExecEvalExprSwitchContext(state: *mut ExprState, econtext: *mut ExprContext, isNull: *mut bool) -> Datum;
    fn ExecInitExpr(node: *mut Expr, parent: *mut PlanState) -> *mut ExprState;
    fn ExecInitNode(node: *mut Plan, estate: *mut EState, eflags: c_int) -> *mut PlanState;
    fn ExecOpenIndices(resultRelInfo: *mut ResultRelInfo, speculative: bool);
    fn ExecProcNode(node: *mut PlanState) -> *mut TupleTableSlot;
    fn ExecResetTupleTable(tupleTable: *mut List, shouldFree: bool);
    fn ExecScanReScan(node: *mut ScanState);
    fn ExecStoreAllNullTuple(slot: *mut TupleTableSlot) -> *mut TupleTableSlot;
    fn ExecStoreVirtualTuple(slot: *mut TupleTableSlot) -> *mut TupleTableSlot;
    fn ExecTypeFromTL(targetList: *mut List) -> TupleDesc;
    fn ExecutorEnd(queryDesc: *mut QueryDesc);
    fn ExecutorFinish(queryDesc: *mut QueryDesc);
    fn ExecutorStart(queryDesc: *mut QueryDesc, eflags: c_int);
    fn ExplainPropertyInteger(qlabel: *const c_char, unit: *const c_char, value: int64, es: *mut ExplainState);
    fn ExplainPropertyList(qlabel: *const c_char, data: *mut List, es: *mut ExplainState);
    fn ExplainPropertyText(qlabel: *const c_char, value: *const c_char, es: *mut ExplainState);
    fn exprCollation(expr: *const Node) -> Oid;
    fn expression_planner(expr: *mut Expr) -> *mut Expr;
    fn expression_returns_set(clause: *mut Node) -> bool;
    fn exprType(expr: *const Node) -> Oid;
    fn exprTypmod(expr: *const Node) -> int32;
    fn extract_actual_clauses(restrictinfo_list: *mut List, pseudoconstant: bool) -> *mut List;
    fn fmgr_info(functionId: Oid, finfo: *mut FmgrInfo);
    fn free_attstatsslot(sslot: *mut AttStatsSlot);
    fn free_parsestate(pstate: *mut ParseState);
    fn FreeExecutorState(estate: *mut EState);
    fn FreeExprContext(econtext: *mut ExprContext, isCommit: bool);
    fn FreeQueryDesc(qdesc: *mut QueryDesc);
    fn FunctionCall2Coll(flinfo: *mut FmgrInfo, collation: Oid, arg1: Datum, arg2: Datum) -> Datum;
    fn GenericXLogFinish(state: *mut GenericXLogState) -> XLogRecPtr;
    fn GenericXLogRegisterBuffer(state: *mut GenericXLogState, buffer: Buffer, flags: c_int) -> Page;
    fn GenericXLogStart(relation: Relation) -> *mut GenericXLogState;
    fn get_attname(relid: Oid, attnum: AttrNumber, missing_ok: bool) -> *mut c_char;
    fn get_attnum(relid: Oid, attname: *const c_char) -> AttrNumber;
    fn get_attstatsslot(sslot: *mut AttStatsSlot, statstuple: HeapTuple, reqkind: c_int, reqop: Oid, flags: c_int) -> bool;
    fn get_collation_isdeterministic(colloid: Oid) -> bool;
    fn get_extension_oid(extname: *const c_char, missing_ok: bool) -> Oid;
    fn get_fn_expr_argtype(flinfo: *mut FmgrInfo, argnum: c_int) -> Oid;
    fn get_func_name(funcid: Oid) -> *mut c_char;
    fn get_hash_memory_limit() -> usize;
    fn get_namespace_name(nspid: Oid) -> *mut c_char;
    fn get_namespace_oid(nspname: *const c_char, missing_ok: bool) -> Oid;
    fn get_op_opfamily_strategy(opno: Oid, opfamily: Oid) -> c_int;
    fn get_opcode(opno: Oid) -> RegProcedure;
    fn get_opfamily_member(opfamily: Oid, lefttype: Oid, righttype: Oid, strategy: int16) -> Oid;
    fn get_rel_name(relid: Oid) -> *mut c_char;
    fn get_rel_namespace(relid: Oid) -> Oid;
    fn get_rel_relispartition(relid: Oid) -> bool;
    fn get_rel_relkind(relid: Oid) -> c_char;
    fn get_relname_relid(relname: *const c_char, relnamespace: Oid) -> Oid;
    fn get_role_oid(rolname: *const c_char, missing_ok: bool) -> Oid;
    fn get_rolespec_oid(role: *const RoleSpec, missing_ok: bool) -> Oid;
    fn get_typlenbyval(typid: Oid, typlen: *mut int16, typbyval: *mut bool);
    fn get_typlenbyvalalign(typid: Oid, typlen: *mut int16, typbyval: *mut bool, typalign: *mut c_char);
    fn GetAttributeByNum(tuple: HeapTupleHeader, attrno: AttrNumber, isNull: *mut bool) -> Datum;
    fn getBaseType(typid: Oid) -> Oid;
    fn getBaseTypeAndTypmod(typid: Oid, typmod: *mut int32) -> Oid;
    fn GetCachedPlan(
        plansource: *mut CachedPlanSource, boundParams: ParamListInfo, owner: ResourceOwner, queryEnv: *mut QueryEnvironment
    ) -> *mut CachedPlan;
    fn GetConfigOption(name: *const c_char, missing_ok: bool, restrict_privileged: bool) -> *const c_char;
    fn GetCurrentCommandId(used: bool) -> CommandId;
    fn GetCurrentFullTransactionId() -> FullTransactionId;
    fn GetCurrentSubTransactionId() -> SubTransactionId;
    fn GetCurrentTimestamp() -> TimestampTz;
    fn GetCurrentTransactionId() -> TransactionId;
    fn GetDatabaseEncoding() -> c_int;
    fn getExtensionOfObject(classId: Oid, objectId: Oid) -> Oid;
    fn GetLatestSnapshot() -> Snapshot;
    fn GetLockConflicts(locktag: *const LOCKTAG, lockmode: LOCKMODE, countp: *mut c_int) -> *mut VirtualTransactionId;
    fn GetOldestMultiXactId() -> MultiXactId;
    fn GetOldestNonRemovableTransactionId(rel: Relation) -> TransactionId;
    fn GetSnapshotData(snapshot: Snapshot) -> Snapshot;
    fn GetSysCacheOid(cacheId: c_int, oidcol: AttrNumber, key1: Datum, key2: Datum, key3: Datum, key4: Datum) -> Oid;
    fn GetTransactionSnapshot() -> Snapshot;
    fn getTypeInputInfo(type_: Oid, typInput: *mut Oid, typIOParam: *mut Oid);
    fn GetUserId() -> Oid;
    fn has_privs_of_role(member: Oid, role: Oid) -> bool;
    fn heap_beginscan(
        relation: Relation, snapshot: Snapshot, nkeys: c_int, key: ScanKey, parallel_scan: ParallelTableScanDesc,
        flags: uint32
    ) -> TableScanDesc;
    fn heap_deform_tuple(tuple: HeapTuple, tupleDesc: TupleDesc, values: *mut Datum, isnull: *mut bool);
    fn heap_endscan(sscan: TableScanDesc);
    fn heap_freetuple(htup: HeapTuple);
    fn heap_getnext(sscan: TableScanDesc, direction: ScanDirection::Type) -> HeapTuple;
    fn heap_truncate_find_FKs(relationIds: *mut List) -> *mut List;
    fn HeapTupleSatisfiesVacuum(htup: HeapTuple, OldestXmin: TransactionId, buffer: Buffer) -> HTSV_Result::Type;
    fn IncrementVarSublevelsUp(node: *mut Node, delta_sublevels_up: c_int, min_sublevels_up: c_int);
    fn IndexGetRelation(indexId: Oid, missing_ok: bool) -> Oid;
    fn InitResultRelInfo(
        resultRelInfo: *mut ResultRelInfo, resultRelationDesc: Relation, resultRelationIndex: Index,
        partition_root_rri: *mut ResultRelInfo, instrument_options: c_int
    );
    fn InstrStartNode(instr: *mut Instrumentation);
    fn InstrStopNode(instr: *mut Instrumentation, nTuples: f64);
    fn lappend(list: *mut List, datum: *mut c_void) -> *mut List;
    fn lappend_int(list: *mut List, datum: c_int) -> *mut List;
    fn lappend_oid(list: *mut List, datum: Oid) -> *mut List;
    fn list_concat(list1: *mut List, list2: *const List) -> *mut List;
    fn list_free(list: *mut List);
    fn list_nth(list: *const List, n: c_int) -> *mut c_void;
    fn LockAcquire(locktag: *const LOCKTAG, lockmode: LOCKMODE, sessionLock: bool, dontWait: bool) -> LockAcquireResult::Type;
    fn LockBuffer(buffer: Buffer, mode: c_int);
    fn LockRelationForExtension(relation: Relation, lockmode: LOCKMODE);
    fn LockRelationOid(relid: Oid, lockmode: LOCKMODE);
    fn lookup_rowtype_tupdesc_copy(type_id: Oid, typmod: int32) -> TupleDesc;
    fn lookup_type_cache(type_id: Oid, flags: c_int) -> *mut TypeCacheEntry;
    fn LookupFuncName(funcname: *mut List, nargs: c_int, argtypes: *const Oid, missing_ok: bool) -> Oid;
    fn LWLockAcquire(lock: *mut LWLock, mode: LWLockMode::Type) -> bool;
    fn LWLockRelease(lock: *mut LWLock);
    fn make_ands_explicit(andclauses: *mut List) -> *mut Expr;
    fn make_ands_implicit(clause: *mut Expr) -> *mut List;
    fn make_parsestate(parentParseState: *mut ParseState) -> *mut ParseState;
    fn makeAlias(aliasname: *const c_char, colnames: *mut List) -> *mut Alias;
    fn makeBoolConst(value: bool, isnull: bool) -> *mut Node;
    fn makeConst(
        consttype: Oid, consttypmod: int32, constcollid: Oid, constlen: c_int, constvalue: Datum, constisnull: bool,
        constbyval: bool
    ) -> *mut Const;
    fn makeNullConst(consttype: Oid, consttypmod: int32, constcollid: Oid) -> *mut Const;
    fn makeParamList(numParams: c_int) -> ParamListInfo;
    fn MakePerTupleExprContext(estate: *mut EState) -> *mut ExprContext;
    fn makeRangeVar(schemaname: *mut c_char, relname: *mut c_char, location: c_int) -> *mut RangeVar;
    fn MakeSingleTupleTableSlot(tupdesc: TupleDesc, tts_ops: *const TupleTableSlotOps) -> *mut TupleTableSlot;
    fn makeString(str_: *mut c_char) -> *mut String;
    fn makeTargetEntry(expr: *mut Expr, resno: AttrNumber, resname: *mut c_char, resjunk: bool) -> *mut TargetEntry;
    fn MakeTransitionCaptureState(trigdesc: *mut TriggerDesc, relid: Oid, cmdType: CmdType::Type) -> *mut TransitionCaptureState;
    fn makeVar(
        varno: c_int, varattno: AttrNumber, vartype: Oid, vartypmod: int32, varcollid: Oid, varlevelsup: Index
    ) -> *mut Var;
    fn MarkBufferDirty(buffer: Buffer);
    fn MemoryContextAlloc(context: MemoryContext, size: Size) -> *mut c_void;
    fn MemoryContextAllocExtended(context: MemoryContext, size: Size, flags: c_int) -> *mut c_void;
    fn MemoryContextDelete(context: MemoryContext);
    fn MemoryContextRegisterResetCallback(context: MemoryContext, cb: *mut MemoryContextCallback);
    fn MemoryContextReset(context: MemoryContext);
    fn OidFunctionCall1Coll(functionId: Oid, collation: Oid, arg1: Datum) -> Datum;
    fn OidFunctionCall2Coll(functionId: Oid, collation: Oid, arg1: Datum, arg2: Datum) -> Datum;
    fn OidOutputFunctionCall(functionId: Oid, val: Datum) -> *mut c_char;
    fn op_in_opfamily(opno: Oid, opfamily: Oid) -> bool;
    fn op_input_types(opno: Oid, lefttype: *mut Oid, righttype: *mut Oid);
    fn PageInit(page: Page, pageSize: Size, specialSize: Size);
    fn palloc(size: Size) -> *mut c_void;
    fn palloc0(size: Size) -> *mut c_void;
    fn parse_analyze_fixedparams(
        parseTree: *mut RawStmt, sourceText: *const c_char, paramTypes: *const Oid, numParams: c_int,
        queryEnv: *mut QueryEnvironment
    ) -> *mut Query;
    fn PartitionDirectoryLookup(arg1: PartitionDirectory, arg2: Relation) -> PartitionDesc;
    fn performDeletion(object: *const ObjectAddress, behavior: DropBehavior::Type, flags: c_int);
    fn pfree(pointer: *mut c_void);
    fn pg_analyze_and_rewrite_fixedparams(
        parsetree: *mut RawStmt, query_string: *const c_char, paramTypes: *const Oid, numParams: c_int,
        queryEnv: *mut QueryEnvironment
    ) -> *mut List;
    fn pg_class_aclcheck(table_oid: Oid, roleid: Oid, mode: AclMode) -> AclResult::Type;
    fn pg_detoast_datum(datum: *mut varlena) -> *mut varlena;
    fn pg_detoast_datum_packed(datum: *mut varlena) -> *mut varlena;
    fn pg_parse_query(query_string: *const c_char) -> *mut List;
    fn pg_plan_query(
        querytree: *mut Query, query_string: *const c_char, cursorOptions: c_int, boundParams: ParamListInfo
    ) -> *mut PlannedStmt;
    fn pgstat_count_heap_delete(rel: Relation);
    fn pgstat_progress_update_param(index: c_int, val: int64);
    fn PopActiveSnapshot();
    fn PreventInTransactionBlock(isTopLevel: bool, stmtType: *const c_char);
    fn ProcessInterrupts();
    fn ProcessUtility(
        pstmt: *mut PlannedStmt, queryString: *const c_char, readOnlyTree: bool, context: ProcessUtilityContext::Type,
        params: ParamListInfo, queryEnv: *mut QueryEnvironment, dest: *mut DestReceiver, qc: *mut QueryCompletion
    );
    fn pstrdup(in_: *const c_char) -> *mut c_char;
    fn pull_varattnos(node: *mut Node, varno: Index, varattnos: *mut *mut Bitmapset);
    fn PushActiveSnapshot(snapshot: Snapshot);
    fn PushCopiedSnapshot(snapshot: Snapshot);
    fn quote_identifier(ident: *const c_char) -> *const c_char;
    fn RangeVarGetCreationNamespace(newRelation: *const RangeVar) -> Oid;
    fn RangeVarGetRelidExtended(
        relation: *const RangeVar, lockmode: LOCKMODE, flags: uint32, callback: RangeVarGetRelidCallback,
        callback_arg: *mut c_void
    ) -> Oid;
    fn ReadBuffer(reln: Relation, blockNum: BlockNumber) -> Buffer;
    fn ReadBufferExtended(
        reln: Relation, forkNum: ForkNumber::Type, blockNum: BlockNumber, mode: ReadBufferMode::Type,
        strategy: BufferAccessStrategy
    ) -> Buffer;
    fn ReadNextFullTransactionId() -> FullTransactionId;
    fn recordDependencyOn(depender: *const ObjectAddress, referenced: *const ObjectAddress, behavior: DependencyType::Type);
    fn RegisterSnapshot(snapshot: Snapshot) -> Snapshot;
    fn RegisterSubXactCallback(callback: SubXactCallback, arg: *mut c_void);
    fn RegisterXactCallback(callback: XactCallback, arg: *mut c_void);
    fn relation_close(relation: Relation, lockmode: LOCKMODE);
    fn RelationFindReplTupleByIndex(
        rel: Relation, idxoid: Oid, lockmode: LockTupleMode::Type, searchslot: *mut TupleTableSlot,
        outslot: *mut TupleTableSlot
    ) -> bool;
    fn RelationGetIndexAttrBitmap(relation: Relation, attrKind: IndexAttrBitmapKind::Type) -> *mut Bitmapset;
    fn RelationGetIndexScan(indexRelation: Relation, nkeys: c_int, norderbys: c_int) -> IndexScanDesc;
    fn RelationGetPartitionDesc(rel: Relation, omit_detached: bool) -> PartitionDesc;
    fn ReleaseBuffer(buffer: Buffer);
    fn ReleaseCachedPlan(plan: *mut CachedPlan, owner: ResourceOwner);
    fn ReleaseCurrentSubTransaction();
    fn ReleaseSysCache(tuple: HeapTuple);
    fn RequestAddinShmemSpace(size: Size);
    fn ResetLatch(latch: *mut Latch);
    fn RollbackAndReleaseCurrentSubTransaction();
    fn ScanKeyInit(
        entry: ScanKey, attributeNumber: AttrNumber, strategy: StrategyNumber, procedure: RegProcedure, argument: Datum
    );
    fn SearchSysCache1(cacheId: c_int, key1: Datum) -> HeapTuple;
    fn SearchSysCacheCopy(cacheId: c_int, key1: Datum, key2: Datum, key3: Datum, key4: Datum) -> HeapTuple;
    fn set_deparse_context_plan(dpcontext: *mut List, plan: *mut Plan, ancestors: *mut List) -> *mut List;
    fn set_pathtarget_cost_width(root: *mut PlannerInfo, target: *mut PathTarget) -> *mut PathTarget;
    fn SetConfigOption(name: *const c_char, value: *const c_char, context: GucContext::Type, source: GucSource::Type);
    fn SetCurrentStatementStartTimestamp();
    fn SetUserIdAndSecContext(userid: Oid, sec_context: c_int);
    fn shm_mq_attach(mq: *mut shm_mq, seg: *mut dsm_segment, handle: *mut BackgroundWorkerHandle) -> *mut shm_mq_handle;
    fn ShmemInitStruct(name: *const c_char, size: Size, foundPtr: *mut bool) -> *mut c_void;
    fn slot_getallattrs(slot: *mut TupleTableSlot);
    fn slot_getattr(slot: *mut TupleTableSlot, attnum: c_int, isnull: *mut bool) -> Datum;
    fn StartTransactionCommand();
    fn stringToNode(str_: *const c_char) -> *mut c_void;
    fn superuser_arg(roleid: Oid) -> bool;
    fn SysCacheGetAttr(cacheId: c_int, tup: HeapTuple, attributeNumber: AttrNumber, isNull: *mut bool) -> Datum;
    fn systable_beginscan(
        heapRelation: Relation, indexId: Oid, indexOK: bool, snapshot: Snapshot, nkeys: c_int, key: ScanKey
    ) -> SysScanDesc;
    fn systable_endscan(sysscan: SysScanDesc);
    fn systable_getnext(sysscan: SysScanDesc) -> HeapTuple;
    fn table_beginscan(rel: Relation, snapshot: Snapshot, nkeys: c_int, key: *mut ScanKeyData) -> TableScanDesc;
    fn table_beginscan_parallel(relation: Relation, pscan: ParallelTableScanDesc) -> TableScanDesc;
    fn table_close(relation: Relation, lockmode: LOCKMODE);
    fn table_endscan(scan: TableScanDesc);
    fn table_index_build_scan(
        table_rel: Relation, index_rel: Relation, index_info: *mut IndexInfo, allow_sync: bool, progress: bool,
        callback: IndexBuildCallback, callback_state: *mut c_void, scan: TableScanDesc
    ) -> f64;
    fn table_open(relationId: Oid, lockmode: LOCKMODE) -> Relation;
    fn table_parallelscan_estimate(rel: Relation, snapshot: Snapshot) -> Size;
    fn table_parallelscan_initialize(rel: Relation, pscan: ParallelTableScanDesc, snapshot: Snapshot);
    fn table_scan_getnextslot(sscan: TableScanDesc, direction: ScanDirection::Type, slot: *mut TupleTableSlot) -> bool;
    fn table_slot_create(relation: Relation, reglist: *mut *mut List) -> *mut TupleTableSlot;
    fn table_tuple_fetch_row_version(rel: Relation, tid: ItemPointer, snapshot: Snapshot, slot: *mut TupleTableSlot) -> bool;
    fn text_to_cstring(t: *const text) -> *mut c_char;
    fn TransactionIdDidCommit(transactionId: TransactionId) -> bool;
    fn TransactionIdIsCurrentTransactionId(xid: TransactionId) -> bool;
    fn TransactionIdIsInProgress(xid: TransactionId) -> bool;
    fn transformExpr(pstate: *mut ParseState, expr: *mut Node, exprKind: ParseExprKind::Type) -> *mut Node;
    fn try_relation_open(relationId: Oid, lockmode: LOCKMODE) -> Relation;
    fn tuplesort_end(state: *mut Tuplesortstate);
    fn tuplesort_gettupleslot(
        state: *mut Tuplesortstate, forward: bool, copy: bool, slot: *mut TupleTableSlot, abbrev: *mut Datum
    ) -> bool;
    fn tuplesort_performsort(state: *mut Tuplesortstate);
    fn tuplestore_begin_heap(randomAccess: bool, interXact: bool, maxKBytes: c_int) -> *mut Tuplestorestate;
    fn tuplestore_clear(state: *mut Tuplestorestate);
    fn tuplestore_end(state: *mut Tuplestorestate);
    fn tuplestore_gettupleslot(state: *mut Tuplestorestate, forward: bool, copy: bool, slot: *mut TupleTableSlot) -> bool;
    fn tuplestore_puttupleslot(state: *mut Tuplestorestate, slot: *mut TupleTableSlot);
    fn UnlockRelationForExtension(relation: Relation, lockmode: LOCKMODE);
    fn UnlockReleaseBuffer(buffer: Buffer);
    fn UnlockTuple(relation: Relation, tid: ItemPointer, lockmode: LOCKMODE);
    fn UnregisterSnapshot(snapshot: Snapshot);
    fn XidInMVCCSnapshot(xid: TransactionId, snapshot: Snapshot) -> bool;
}
