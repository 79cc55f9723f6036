-- The schema of the vector types and their functions, operators and operator classes: that of the alias extension if it exists,
-- otherwise public, or orochi if pgvector or the user has taken the names. alias.rs and placement.rs call these functions.

CREATE FUNCTION orochi_internal.extension_members(catalog regclass) RETURNS oid[] LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT objid FROM pg_depend WHERE classid = catalog AND deptype = 'e'
        AND refclassid = 'pg_extension'::regclass AND refobjid = (SELECT oid FROM pg_extension WHERE extname = 'orochi'))
$$;

-- An access method with its operator classes and families, as DDL names them.
CREATE FUNCTION orochi_internal.access_method_objects(method text) RETURNS text[] LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('ACCESS METHOD %I', method) || ARRAY(SELECT format('OPERATOR %s %s.%I USING %I', kind, opcnamespace::regnamespace, opcname, method)
        FROM pg_opclass JOIN pg_am a ON a.oid = opcmethod, unnest('{CLASS, FAMILY}'::text[]) kind WHERE amname = method)
$$;

-- The objects that move together.
CREATE FUNCTION orochi_internal.vector_objects() RETURNS TABLE (catalog regclass, object oid, schema oid, name name)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH types AS (SELECT oid, typnamespace, typname FROM unnest(orochi_internal.extension_members('pg_type')) m (oid) JOIN pg_type USING (oid)
            WHERE typname IN ('vector', 'halfvec', 'sparsevec')),
        operands AS (SELECT oid FROM types UNION ALL SELECT 'bit'::regtype),
        classes AS (SELECT c.* FROM unnest(orochi_internal.extension_members('pg_opclass')) m (oid) JOIN pg_opclass c USING (oid) WHERE opcintype IN (TABLE operands))
    SELECT 'pg_proc'::regclass, oid, pronamespace, proname FROM unnest(orochi_internal.extension_members('pg_proc')) m (oid) JOIN pg_proc USING (oid)
        WHERE pronamespace <> 'orochi_internal'::regnamespace AND ((proargtypes::oid[] || prorettype) && ARRAY(TABLE operands)
            OR proname ~ '^(vector|halfvec|sparsevec|hnsw|ivfflat)(_combine|_typmod_in|handler|_[a-z]+_support)$')
    UNION ALL SELECT 'pg_operator', oid, oprnamespace, oprname FROM unnest(orochi_internal.extension_members('pg_operator')) m (oid) JOIN pg_operator USING (oid)
        WHERE oprleft IN (TABLE operands)
    UNION ALL SELECT 'pg_opclass', oid, opcnamespace, opcname FROM classes
    UNION ALL SELECT 'pg_opfamily', opcfamily, opcnamespace, opcname FROM classes
    UNION ALL SELECT 'pg_type', * FROM types
$$;

CREATE FUNCTION orochi_internal.vector_schema() RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT nspname::text FROM pg_type JOIN pg_namespace n ON n.oid = typnamespace WHERE typname = 'vector' AND typinput = 'orochi_internal.vector_in'::regproc
$$;

CREATE FUNCTION orochi_internal.default_vector_schema() RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN to_regnamespace('public') IS NULL OR EXISTS (SELECT FROM pg_type t
            WHERE typname IN ('vector', 'halfvec') AND t.oid <> ALL (orochi_internal.extension_members('pg_type'))
                AND (typnamespace = to_regnamespace('public') OR typnamespace = (SELECT extnamespace FROM pg_extension WHERE extname = 'vector')))
        THEN 'orochi' ELSE 'public' END
$$;

-- Up to ten of the user's objects that use Orochi's vectors, or NULL.
CREATE FUNCTION orochi_internal.vector_dependents() RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH own AS (SELECT catalog, object FROM orochi_internal.vector_objects())
    SELECT string_agg(description, ', ') FROM (SELECT DISTINCT pg_describe_object(d.classid, d.objid, d.objsubid) AS description
        FROM (TABLE own UNION ALL SELECT catalog, typarray FROM own JOIN pg_type t ON t.oid = object WHERE catalog = 'pg_type'::regclass) o
            JOIN pg_depend d ON d.refclassid = o.catalog AND d.refobjid = o.object
        WHERE d.deptype = 'n' AND d.classid NOT IN ('pg_amop'::regclass, 'pg_amproc'::regclass)
            AND NOT EXISTS (SELECT FROM pg_depend m WHERE m.classid = d.classid AND m.objid = d.objid AND m.deptype = 'e'
                AND m.refobjid = (SELECT oid FROM pg_extension WHERE extname = 'orochi'))
        ORDER BY 1 LIMIT 10) dependents
$$;

CREATE FUNCTION orochi_internal.move_vectors(target text) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    namespace oid := quote_ident(target)::regnamespace;
    member record;
BEGIN
    -- Types move last, because the identities of the other objects mention them.
    FOR member IN SELECT i.type, i.identity, CASE o.catalog
            WHEN 'pg_proc'::regclass THEN EXISTS (SELECT FROM pg_proc a JOIN pg_proc b USING (proname, proargtypes) WHERE a.oid = o.object AND b.pronamespace = namespace)
            WHEN 'pg_operator'::regclass THEN EXISTS (SELECT FROM pg_operator a JOIN pg_operator b USING (oprname, oprleft, oprright) WHERE a.oid = o.object AND b.oprnamespace = namespace)
            ELSE o.name = 'sparsevec' AND to_regtype(format('%I.sparsevec', target)) IS NOT NULL END AS is_taken
        FROM orochi_internal.vector_objects() o, pg_identify_object(o.catalog, o.object, 0) i WHERE o.schema <> namespace ORDER BY i.type = 'type'
    LOOP
        -- A user's own hamming_distance(bit, bit), for example, must not block an upgrade.
        IF member.is_taken THEN
            RAISE WARNING '% % is available in schema "orochi" only', member.type, member.identity
                USING DETAIL = format('Schema "%s" already has an object of that name.', target);
        END IF;
        EXECUTE format('ALTER %s %s SET SCHEMA %I', member.type, member.identity, CASE WHEN member.is_taken THEN 'orochi' ELSE target END);
    END LOOP;
END $$;

-- Frees the names of the types and access methods before the real pgvector is created.
CREATE FUNCTION orochi_internal.make_room_for_pgvector() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    methods text[] := ARRAY(SELECT amname FROM pg_am WHERE amname IN ('hnsw', 'ivfflat') AND oid = ANY (orochi_internal.extension_members('pg_am')));
    dependents text := orochi_internal.vector_dependents();
    method text;
    object text;
BEGIN
    IF dependents IS NOT NULL AND (methods <> '{}' OR orochi_internal.vector_schema() <> 'orochi') THEN
        RAISE object_in_use USING MESSAGE = 'cannot create extension "vector" while Orochi''s vector types are in use', DETAIL = format('They are used by %s.', dependents),
            HINT = 'Applications for pgvector work without it. To switch to pgvector, drop these objects or convert the columns to text first.';
    END IF;
    FOREACH method IN ARRAY methods LOOP
        FOREACH object IN ARRAY orochi_internal.access_method_objects(method) LOOP
            EXECUTE 'ALTER EXTENSION orochi DROP ' || object;
        END LOOP;
        EXECUTE format('DROP ACCESS METHOD %I CASCADE', method);
    END LOOP;
    PERFORM orochi_internal.move_vectors('orochi');
END $$;

REVOKE EXECUTE ON FUNCTION orochi_internal.extension_members, orochi_internal.access_method_objects, orochi_internal.vector_objects, orochi_internal.vector_schema,
    orochi_internal.default_vector_schema, orochi_internal.vector_dependents, orochi_internal.move_vectors, orochi_internal.make_room_for_pgvector FROM PUBLIC;

SELECT orochi_internal.create_vector_access_methods();
-- The label is from the dump of a database without public, whose columns have types such as orochi.vector.
SELECT orochi_internal.move_vectors(orochi_internal.default_vector_schema())
    WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_seclabel WHERE provider = 'orochi_vectors');
