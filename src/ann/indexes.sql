-- The access methods hnsw and ivfflat, with an operator class for each type and distance.

CREATE FUNCTION orochi_internal.hnsw_handler(internal) RETURNS index_am_handler LANGUAGE c AS 'MODULE_PATHNAME', 'hnsw_handler_wrapper';
CREATE FUNCTION orochi_internal.ivfflat_handler(internal) RETURNS index_am_handler LANGUAGE c AS 'MODULE_PATHNAME', 'ivfflat_handler_wrapper';
CREATE FUNCTION orochi_internal.order_vector_l2() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_vector_l2_wrapper';
CREATE FUNCTION orochi_internal.order_vector_ip() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_vector_ip_wrapper';
CREATE FUNCTION orochi_internal.order_vector_cosine() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_vector_cosine_wrapper';
CREATE FUNCTION orochi_internal.order_vector_l1() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_vector_l1_wrapper';
CREATE FUNCTION orochi_internal.order_halfvec_l2() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_halfvec_l2_wrapper';
CREATE FUNCTION orochi_internal.order_halfvec_ip() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_halfvec_ip_wrapper';
CREATE FUNCTION orochi_internal.order_halfvec_cosine() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_halfvec_cosine_wrapper';
CREATE FUNCTION orochi_internal.order_halfvec_l1() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_halfvec_l1_wrapper';
CREATE FUNCTION orochi_internal.order_sparsevec_l2() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_sparsevec_l2_wrapper';
CREATE FUNCTION orochi_internal.order_sparsevec_ip() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_sparsevec_ip_wrapper';
CREATE FUNCTION orochi_internal.order_sparsevec_cosine() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_sparsevec_cosine_wrapper';
CREATE FUNCTION orochi_internal.order_sparsevec_l1() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_sparsevec_l1_wrapper';
CREATE FUNCTION orochi_internal.order_bit_hamming() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_bit_hamming_wrapper';
CREATE FUNCTION orochi_internal.order_bit_jaccard() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_bit_jaccard_wrapper';

-- Creates the access methods and operator classes that are missing. It also runs when the alias extension replaces pgvector.
CREATE FUNCTION orochi_internal.create_vector_access_methods() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    method text;
    class record;
    object text;
BEGIN
    FOREACH method IN ARRAY '{hnsw, ivfflat}'::text[] LOOP
        IF NOT EXISTS (SELECT FROM pg_am WHERE amname = method) THEN
            EXECUTE format('CREATE ACCESS METHOD %1$I TYPE INDEX HANDLER orochi_internal.%1$s_handler', method);
        ELSIF (SELECT oid FROM pg_am WHERE amname = method) <> ALL (orochi_internal.extension_members('pg_am')) THEN
            RAISE WARNING 'access method "%" belongs to another extension and cannot index Orochi''s vector types', method
                USING HINT = 'To replace pgvector, see "Migrating from pgvector" in Orochi''s docs/guides/vectors.md.';
            CONTINUE;
        END IF;
        EXECUTE format('COMMENT ON ACCESS METHOD %I IS %L', method, 'approximate nearest-neighbour index');
        FOR class IN SELECT o.oid::regoperator AS operator, o.oprnamespace::regnamespace AS schema, o.oprleft::regtype AS type, n.name
            FROM unnest(orochi_internal.extension_members('pg_operator')) m (oid) JOIN pg_operator o USING (oid) JOIN pg_type t ON t.oid = o.oprleft
                JOIN (VALUES ('l2', '<->'), ('ip', '<#>'), ('cosine', '<=>'), ('l1', '<+>'), ('hamming', '<~>'), ('jaccard', '<%>')) d (metric, oprname) USING (oprname),
                concat(t.typname, '_', d.metric) n (name)
            WHERE (method = 'hnsw' OR t.typname <> 'sparsevec' AND d.metric NOT IN ('l1', 'jaccard'))
                AND NOT EXISTS (SELECT FROM pg_amop p JOIN pg_am a ON a.oid = p.amopmethod WHERE p.amopopr = o.oid AND a.amname = method)
        LOOP
            EXECUTE format('CREATE OPERATOR CLASS %1$s.%2$s_ops %3$s FOR TYPE %4$s USING %5$I AS OPERATOR 1 %6$s FOR ORDER BY float_ops, FUNCTION 1 orochi_internal.order_%2$s()',
                class.schema, class.name, CASE WHEN (method, class.name) = ('ivfflat', 'vector_l2') THEN 'DEFAULT' END, class.type, method, class.operator);
        END LOOP;
        -- Outside an extension script, new objects do not become members by themselves.
        IF (SELECT oid FROM pg_am WHERE amname = method) <> ALL (orochi_internal.extension_members('pg_am')) THEN
            FOREACH object IN ARRAY orochi_internal.access_method_objects(method) LOOP
                EXECUTE 'ALTER EXTENSION orochi ADD ' || object;
            END LOOP;
        END IF;
    END LOOP;
END $$;
REVOKE EXECUTE ON FUNCTION orochi_internal.create_vector_access_methods() FROM PUBLIC;

CREATE FUNCTION orochi.create_vector_index(table_name regclass, column_name text, dimensions int, index_type text DEFAULT 'hnsw', distance_type text DEFAULT 'l2')
    RETURNS regclass LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    classes jsonb := '{"l2": "l2", "cosine": "cosine", "inner_product": "ip", "l1": "l1", "hamming": "hamming", "jaccard": "jaccard"}';
    type_name text;
    type_schema text;
    type_oid oid;
    class text;
    modifier int;
    before oid[];
BEGIN
    IF table_name IS NULL OR column_name IS NULL OR dimensions IS NULL OR dimensions < 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'table_name, column_name and dimensions must not be null, and dimensions must be at least 1';
    ELSIF index_type IS NULL OR index_type NOT IN ('hnsw', 'ivfflat') THEN
        RAISE invalid_parameter_value USING MESSAGE = format('unknown vector index type: %L', index_type), HINT = 'Use hnsw or ivfflat.';
    ELSIF distance_type IS NULL OR NOT classes ? distance_type THEN
        RAISE invalid_parameter_value USING MESSAGE = format('unknown distance: %L', distance_type), HINT = 'Use l2, cosine, inner_product or l1; for type bit, hamming or jaccard.';
    END IF;
    SELECT t.oid, t.typname, t.typnamespace::regnamespace, a.atttypmod INTO type_oid, type_name, type_schema, modifier FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
        WHERE a.attrelid = table_name AND a.attname = column_name AND a.attnum > 0 AND NOT a.attisdropped;
    IF type_name IS NULL THEN
        RAISE undefined_column USING MESSAGE = format('column "%s" of relation "%s" does not exist', column_name, table_name);
    ELSIF type_name NOT IN ('vector', 'halfvec', 'sparsevec', 'bit') THEN
        RAISE datatype_mismatch USING MESSAGE = format('column "%s" is of type %s, not vector, halfvec, sparsevec or bit', column_name, type_name);
    ELSIF modifier NOT IN (-1, dimensions) THEN
        RAISE invalid_parameter_value USING MESSAGE = format('column "%s" has %s dimensions, not %s', column_name, modifier, dimensions);
    END IF;
    SELECT format('%s.%I', c.opcnamespace::regnamespace, c.opcname) INTO class FROM pg_opclass c JOIN pg_am a ON a.oid = c.opcmethod
        WHERE a.amname = index_type AND c.opcintype = type_oid AND c.opcname = format('%s_%s_ops', type_name, classes ->> distance_type);
    IF class IS NULL THEN
        RAISE undefined_object USING MESSAGE = format('access method "%s" does not support distance %s on type %s', index_type, distance_type, type_oid::regtype);
    END IF;
    before := ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = table_name);
    -- A column without dimensions is indexed as if it had them.
    EXECUTE format('CREATE INDEX ON %s USING %I (%s %s)', table_name, index_type,
        CASE WHEN modifier = -1 THEN format('(%I::%s.%I(%s))', column_name, type_schema, type_name, dimensions) ELSE quote_ident(column_name) END, class);
    RETURN (SELECT indexrelid::regclass FROM pg_index WHERE indrelid = table_name AND indexrelid <> ALL (before));
END $$;
COMMENT ON FUNCTION orochi.create_vector_index(regclass, text, int, text, text) IS 'creates an hnsw or ivfflat index';
