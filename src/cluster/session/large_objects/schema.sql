-- Replacements for the large object functions on a cluster.
CREATE FUNCTION orochi_internal.lo_close(integer) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_creat(integer) RETURNS oid LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_create(oid) RETURNS oid LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_export(oid, text) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_from_bytea(oid, bytea) RETURNS oid LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_get(oid) RETURNS bytea LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_get(oid, bigint, integer) RETURNS bytea LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_import(text) RETURNS oid LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_import(text, oid) RETURNS oid LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_lseek(integer, integer, integer) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_lseek64(integer, bigint, integer) RETURNS bigint LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_open(oid, integer) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_put(oid, bigint, bytea) RETURNS void LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_tell(integer) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_tell64(integer) RETURNS bigint LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_truncate(integer, integer) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_truncate64(integer, bigint) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_unlink(oid) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.loread(integer, integer) RETURNS bytea LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lowrite(integer, bytea) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.has_large_object(object oid, is_reading boolean, is_creating boolean) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'has_large_object_wrapper';

-- pg_largeobject_metadata of all nodes.
CREATE FUNCTION orochi_internal.large_objects_to_dump() RETURNS TABLE (object oid, owner oid, privileges aclitem[])
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    previous oid;
BEGIN
    FOR object, owner, privileges IN SELECT m.oid, m.lomowner, m.lomacl FROM pg_largeobject_metadata m
        UNION ALL SELECT result[1]::oid, result[2]::regrole::oid, result[3]::aclitem[]
            FROM orochi.run_on_nodes('SELECT oid, lomowner::regrole, lomacl FROM pg_largeobject_metadata') ORDER BY 1
    LOOP
        IF object = previous THEN
            RAISE duplicate_object USING MESSAGE = format('cannot dump large object %s, because several nodes have one with this OID', object),
                HINT = 'Copy one of them to a new OID, or dump one node''s with orochi.large_object_scope = node and orochi.ignore_local_objects = on.';
        END IF;
        previous := object;
        RETURN NEXT;
    END LOOP;
END $$;

-- pg_description, with the comments on the large objects of other nodes.
CREATE FUNCTION orochi_internal.comments_to_dump() RETURNS TABLE (objoid oid, classoid oid, objsubid int, description text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT d.* FROM pg_description d UNION ALL SELECT result[1]::oid, result[2]::oid, 0, result[3]
        FROM orochi.run_on_nodes('SELECT objoid, classoid, description FROM pg_description WHERE classoid = ''pg_largeobject''::regclass');
END $$;

-- Moves up to 100 of this node's large objects to another node, or as many as take a second. False if none is left.
CREATE FUNCTION orochi_internal.move_large_objects(node int) RETURNS boolean
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp SET orochi.large_object_scope = node SET lock_timeout = '100ms' AS $$
DECLARE
    target int[] := ARRAY[node];
    page_size bigint := current_setting('block_size')::int / 4;
    deadline timestamptz := clock_timestamp() + interval '1 minute';
    object record;
    item record;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_largeobject_metadata) THEN
        RETURN false;
    END IF;
    -- Clients lock the nodes in any order, so this gives way before they detect a deadlock.
    LOOP
        BEGIN
            LOCK pg_largeobject IN EXCLUSIVE MODE;
            PERFORM orochi.run_on_nodes('LOCK pg_largeobject IN EXCLUSIVE MODE', target);
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            IF clock_timestamp() > deadline THEN
                RAISE;
            END IF;
            PERFORM pg_sleep(0.1);
        END;
    END LOOP;
    deadline := clock_timestamp() + interval '1 second';
    FOR object IN SELECT oid, lomowner FROM pg_largeobject_metadata m
        WHERE NOT EXISTS (SELECT FROM pg_seclabel WHERE classoid = 'pg_largeobject'::regclass AND objoid = m.oid) LIMIT 100
    LOOP
        PERFORM orochi.run_on_nodes(statement, target) FROM unnest(ARRAY[format('SELECT lo_create(%s)', object.oid),
            format('ALTER LARGE OBJECT %s OWNER TO %s', object.oid, object.lomowner::regrole),
            format('COMMENT ON LARGE OBJECT %s IS %L', object.oid, obj_description(object.oid, 'pg_largeobject'))]) statement;
        FOR item IN SELECT min(pageno) * page_size AS start, (max(pageno) - min(pageno) + 1) * page_size AS size
            FROM pg_largeobject WHERE loid = object.oid GROUP BY pageno / 256
        LOOP
            PERFORM orochi.run_on_nodes(format('SELECT lo_put(%s, %s, %L)', object.oid, item.start, lo_get(object.oid, item.start, item.size::int)), target);
        END LOOP;
        -- lo_truncate can leave an empty last page.
        PERFORM orochi.run_on_nodes(format('SELECT lo_truncate64(lo_open(%s, x''20000''::int), %s)',
            object.oid, lo_lseek64(lo_open(object.oid, x'20000'::int), 0, 2)), target);
        PERFORM orochi_internal.copy_large_object_privileges(object.oid, target), lo_unlink(object.oid);
        EXIT WHEN clock_timestamp() > deadline;
    END LOOP;
    RETURN FOUND;
END $$;

-- Grants each privilege as its grantor.
CREATE FUNCTION orochi_internal.copy_large_object_privileges(object oid, target int[]) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    query text := format('SELECT coalesce(lomacl, acldefault(''L'', lomowner)) FROM pg_largeobject_metadata WHERE oid = %s', object);
    wanted aclitem[] := coalesce(lomacl, acldefault('L', lomowner)) FROM pg_largeobject_metadata WHERE oid = object;
    actual aclitem[] := result[1] FROM orochi.run_on_nodes(query, target);
    own_role text := current_setting('role');
    item record;
BEGIN
    IF actual = wanted THEN
        RETURN;
    END IF;
    PERFORM orochi.run_on_nodes(format('REVOKE ALL ON LARGE OBJECT %s FROM %s', object, coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC')), target)
        FROM aclexplode(actual);
    FOR item IN SELECT e.* FROM unnest(wanted) entry, aclexplode(ARRAY[entry]) e LOOP
        PERFORM set_config('role', pg_get_userbyid(item.grantor), true);
        PERFORM orochi.run_on_nodes(format('GRANT %s ON LARGE OBJECT %s TO %s %s', item.privilege_type, object,
            coalesce(nullif(item.grantee, 0)::regrole::text, 'PUBLIC'), CASE WHEN item.is_grantable THEN 'WITH GRANT OPTION' END), target);
    END LOOP;
    PERFORM set_config('role', own_role, true);
    actual := result[1] FROM orochi.run_on_nodes(query, target);
    IF NOT (actual @> wanted AND wanted @> actual) THEN
        RAISE invalid_grant_operation USING MESSAGE = format('could not copy the privileges of large object %s', object);
    END IF;
END $$;
REVOKE ALL ON FUNCTION orochi_internal.move_large_objects, orochi_internal.copy_large_object_privileges FROM PUBLIC;
