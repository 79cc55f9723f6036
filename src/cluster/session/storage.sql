-- Replacements for the functions that use a relation's files.
CREATE FUNCTION orochi_internal.pg_relation_size(regclass) RETURNS bigint
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.pg_relation_size(regclass, text) RETURNS bigint
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.pg_table_size(regclass) RETURNS bigint
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.pg_indexes_size(regclass) RETURNS bigint
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.pg_total_relation_size(regclass) RETURNS bigint
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.brin_summarize_new_values(regclass) RETURNS integer
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.brin_summarize_range(regclass, bigint) RETURNS integer
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.brin_desummarize_range(regclass, bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.gin_clean_pending_list(regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
