-- The views and functions that depend on the tables $1, directly or through each other: OID, owner, kind and name, and the statements that create each.
WITH RECURSIVE dependent (classid, objid) AS (
    SELECT 'pg_class'::regclass::oid, unnest($1)
    UNION SELECT CASE WHEN r.oid IS NULL THEN d.classid ELSE 'pg_class'::regclass::oid END, coalesce(r.ev_class, d.objid)
    FROM dependent o JOIN pg_depend d ON d.refclassid = o.classid AND d.refobjid = o.objid
        LEFT JOIN pg_rewrite r ON d.classid = 'pg_rewrite'::regclass AND r.oid = d.objid
    WHERE r.ev_type = '1' OR d.classid IN ('pg_type'::regclass, 'pg_proc'::regclass)
),
objects (classid, oid, owner, name, definition, privileges, granted_on, acl_query) AS (
    SELECT classid, oid, relowner, 'VIEW ' || oid::regclass,
        concat('CREATE VIEW ', oid::regclass, ' WITH (' || array_to_string(reloptions, ', ') || ')', ' AS ', pg_get_viewdef(oid),
            (SELECT string_agg(format('ALTER VIEW %s ALTER %I SET DEFAULT %s;', adrelid::regclass, attname, pg_get_expr(adbin, adrelid)), '')
                FROM pg_attrdef JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum WHERE adrelid = c.oid),
            (SELECT string_agg(pg_get_triggerdef(g.oid) || ';', '') FROM pg_trigger g WHERE tgrelid = c.oid),
            (SELECT string_agg(pg_get_ruledef(r.oid), '') FROM pg_rewrite r WHERE ev_class = c.oid AND ev_type <> '1')),
        coalesce(relacl, acldefault('r', relowner)), 'TABLE ' || oid::regclass, format('SELECT relacl FROM pg_class WHERE oid = %L::regclass', oid::regclass)
    FROM dependent JOIN pg_class c ON classid = 'pg_class'::regclass AND oid = objid WHERE relkind = 'v'
    UNION ALL SELECT classid, oid, proowner, 'ROUTINE ' || oid::regprocedure, pg_get_functiondef(oid) || ';',
        coalesce(proacl, acldefault('f', proowner)), 'ROUTINE ' || oid::regprocedure, format('SELECT proacl FROM pg_proc WHERE oid = %L::regprocedure', oid::regprocedure)
    FROM dependent JOIN pg_proc ON classid = 'pg_proc'::regclass AND oid = objid
    WHERE prokind <> 'a' AND pronamespace <> pg_my_temp_schema() AND NOT pg_is_other_temp_schema(pronamespace)
)
SELECT oid, owner, name, concat(definition,
    format('ALTER %1$s OWNER TO %2$s; COMMENT ON %1$s IS %3$L; REVOKE ALL ON %4$s FROM PUBLIC;', name, owner::regrole, obj_description(oid, classid::regclass::name), granted_on),
    -- Default privileges must not widen the copy's.
    format('DO %L;', format('DECLARE role regrole; BEGIN FOR role IN SELECT DISTINCT grantee FROM aclexplode((%s)) LOOP EXECUTE %L || role; END LOOP; END',
        acl_query, format('REVOKE ALL ON %s FROM ', granted_on))),
    (SELECT string_agg(format('GRANT %s%s ON %s TO %s%s;', privilege_type, columns, granted_on, coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'),
            CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END), '')
        FROM (SELECT '', privileges UNION ALL SELECT format(' (%I)', attname), attacl FROM pg_attribute WHERE classid = 'pg_class'::regclass AND attrelid = o.oid) a (columns, acl),
            aclexplode(acl)))
FROM objects o ORDER BY oid
