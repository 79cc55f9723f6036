-- pgvector keeps its support functions next to its types, so queries, views and user-defined aggregates call them by name.

CREATE FUNCTION orochi.vector_accum(float8[], orochi.vector) RETURNS float8[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_accum_wrapper';
CREATE FUNCTION orochi.vector_combine(float8[], float8[]) RETURNS float8[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_combine_wrapper';
CREATE FUNCTION orochi.vector_avg(float8[]) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_avg_wrapper';
CREATE FUNCTION orochi.halfvec_accum(float8[], orochi.halfvec) RETURNS float8[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_accum_wrapper';
CREATE FUNCTION orochi.halfvec_combine(float8[], float8[]) RETURNS float8[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_combine_wrapper';
CREATE FUNCTION orochi.halfvec_avg(float8[]) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_avg_wrapper';

-- A public name for each function behind an operator, a cast or type I/O. A length coercion is named after its type.
DO $$
DECLARE
    types oid[] := '{orochi.vector, orochi.halfvec, orochi.sparsevec}'::regtype[];
    f record;
BEGIN
    FOR f IN SELECT oid, proname, prorettype, probin, prosrc FROM pg_proc
        WHERE pronamespace = 'orochi_internal'::regnamespace AND ((proargtypes::oid[] || prorettype) && types AND 'internal'::regtype <> ALL (proargtypes::oid[])
            OR oid = ANY (ARRAY(SELECT unnest(ARRAY[typreceive, typmodin])::oid FROM pg_type WHERE oid = ANY (types)))) ORDER BY oid
    LOOP
        EXECUTE format('CREATE FUNCTION orochi.%I(%s) RETURNS %s LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS %L, %L',
            replace(f.proname, '_sized', ''), pg_get_function_arguments(f.oid), f.prorettype::regtype, f.probin, f.prosrc);
    END LOOP;
END $$;

-- SQL cannot call these, and Orochi's indexes do not use them. They are the targets of the GRANT statements in a dump of a
-- pgvector database that had default privileges or GRANT ON ALL FUNCTIONS.
CREATE FUNCTION orochi.hnswhandler(internal) RETURNS index_am_handler LANGUAGE c AS 'MODULE_PATHNAME', 'hnsw_handler_wrapper';
CREATE FUNCTION orochi.ivfflathandler(internal) RETURNS index_am_handler LANGUAGE c AS 'MODULE_PATHNAME', 'ivfflat_handler_wrapper';
CREATE FUNCTION orochi.hnsw_halfvec_support(internal) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'order_halfvec_l2_wrapper';
CREATE FUNCTION orochi.hnsw_bit_support(internal) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'order_bit_hamming_wrapper';
CREATE FUNCTION orochi.hnsw_sparsevec_support(internal) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'order_sparsevec_l2_wrapper';
CREATE FUNCTION orochi.ivfflat_halfvec_support(internal) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'order_halfvec_l2_wrapper';
CREATE FUNCTION orochi.ivfflat_bit_support(internal) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'order_bit_hamming_wrapper';
