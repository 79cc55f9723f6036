-- Measures the recall of a vector index. recall.rs checks privileges and hides competing indexes from the planner.

CREATE FUNCTION orochi.vector_index_recall(index regclass, k int DEFAULT 10, samples int DEFAULT 100)
    RETURNS TABLE (index_name regclass, queries int, recall float8, min_recall float8, index_ms float8, exact_ms float8)
    LANGUAGE c STRICT ROWS 1 AS 'MODULE_PATHNAME', 'vector_index_recall_wrapper';
COMMENT ON FUNCTION orochi.vector_index_recall IS 'measures the recall of a vector index against exact search, using sampled rows as queries';

-- Returns {queries, recall, min_recall, index_ms, exact_ms} for a leaf index, or NULL if no sampled row has a neighbour.
CREATE FUNCTION orochi_internal.sample_recall(index regclass, k int, samples int) RETURNS float8[] LANGUAGE plpgsql STRICT
    SET search_path = pg_catalog, pg_temp SET jit = off SET enable_indexscan = on
    SET enable_seqscan = on SET enable_sort = on SET orochi.enable_vectorized_execution = off AS $$
DECLARE
    target record;
    query record;
    search text;
    use_index boolean;
    plan jsonb;
    started timestamptz;
    distances float8[];
    exact float8[];
    own int;
    recalls float8[];
    milliseconds float8[] := '{0, 0}';
BEGIN
    SELECT format('ONLY %s WHERE (%s)', i.indrelid::regclass, coalesce(pg_get_expr(i.indpred, i.indrelid), 'true')) AS source, c.relname,
            pg_get_indexdef(index, 1, false) AS key, format('OPERATOR(%s.%s)', o.oprnamespace::regnamespace, o.oprname) AS operator, format_type(o.oprright, -1) AS type
        INTO target FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_opclass l ON l.oid = i.indclass[0]
            JOIN pg_amop a ON a.amopfamily = l.opcfamily AND a.amoppurpose = 'o' JOIN pg_operator o ON o.oid = a.amopopr
        WHERE i.indexrelid = index;
    IF NOT FOUND THEN
        RAISE wrong_object_type USING MESSAGE = format('"%s" is not a vector index', index);
    END IF;
    -- Hashing picks the same rows in every call, so that results for different settings are comparable.
    FOR query IN EXECUTE format('SELECT v::text AS vector, v %1$s v AS own_distance
        FROM (SELECT %2$s AS v FROM %3$s AND (%2$s %1$s %2$s) <> ''NaN'' ORDER BY hashtid(ctid) LIMIT %4$s) sample', target.operator, target.key, target.source, samples)
    LOOP
        FOREACH use_index IN ARRAY '{false, true}'::boolean[] LOOP
            -- The SET clauses above restore these. No index can order by "distance + 0".
            PERFORM set_config(name, (NOT use_index)::text, true) FROM unnest('{enable_seqscan, enable_sort}'::text[]) name;
            search := format('SELECT ARRAY(SELECT (%s %s %L::%s) %s FROM %s ORDER BY 1 LIMIT %s)',
                target.key, target.operator, query.vector, target.type, CASE WHEN NOT use_index THEN '+ 0' END, target.source, k + 1);
            IF use_index AND plan IS NULL THEN
                EXECUTE 'EXPLAIN (FORMAT JSON) ' || search INTO plan;
                IF NOT jsonb_path_exists(plan, '$.** ? (@."Index Name" == $name && exists(@."Order By"))', jsonb_build_object('name', target.relname)) THEN
                    RAISE object_not_in_prerequisite_state USING MESSAGE = format('cannot measure the recall of index "%s"', index),
                        DETAIL = 'The planner does not use it for this search.', HINT = 'If the index is invalid, rebuild it with REINDEX.';
                END IF;
            END IF;
            started := clock_timestamp();
            EXECUTE search INTO distances;
            milliseconds[1 + use_index::int] := milliseconds[1 + use_index::int] + 1000 * extract(epoch FROM clock_timestamp() - started);
            -- Finding the query's own row is easy and would inflate the result.
            own := array_position(distances, query.own_distance);
            distances := ARRAY(SELECT d FROM unnest(distances) WITH ORDINALITY u (d, n) WHERE n IS DISTINCT FROM own AND d <> 'NaN' LIMIT k);
            IF NOT use_index THEN
                exact := distances;
                EXIT WHEN exact = '{}';
            ELSE
                -- Matching distances instead of rows accepts any choice among ties.
                recalls := recalls || (SELECT count(*)::float8 / cardinality(exact) FROM (SELECT unnest(exact) INTERSECT ALL SELECT unnest(distances)) hits);
            END IF;
        END LOOP;
    END LOOP;
    RETURN (SELECT ARRAY[count(*), avg(r), min(r), milliseconds[2] / count(*), milliseconds[1] / count(*)] FROM unnest(recalls) r HAVING count(*) > 0);
END $$;
