-- The statements that create sequence $1 on another node. Its parameters are set when it is interleaved.
SELECT concat(
    format('CREATE %s SEQUENCE %s;', CASE c.relpersistence WHEN 'u' THEN 'UNLOGGED' END, c.oid::regclass),
    format('ALTER SEQUENCE %s OWNER TO %s;', c.oid::regclass, c.relowner::regrole),
    format('COMMENT ON SEQUENCE %s IS %L;', c.oid::regclass, obj_description(c.oid, 'pg_class')),
    -- Default privileges may have granted more than the original has.
    format('DO %L;', format($$DECLARE role text; BEGIN
        FOR role IN SELECT DISTINCT coalesce(nullif(e.grantee, 0)::regrole::text, 'PUBLIC') FROM pg_class c, aclexplode(c.relacl) e
            WHERE c.oid = %L::regclass AND e.grantee <> c.relowner
        LOOP EXECUTE %L || role; END LOOP; END$$, c.oid::regclass, format('REVOKE ALL ON SEQUENCE %s FROM ', c.oid::regclass))),
    (SELECT string_agg(format('GRANT %s ON SEQUENCE %s TO %s%s;', e.privilege_type, c.oid::regclass,
            coalesce(nullif(e.grantee, 0)::regrole::text, 'PUBLIC'), CASE WHEN e.is_grantable THEN ' WITH GRANT OPTION' END), '')
        FROM aclexplode(c.relacl) e WHERE e.grantee <> c.relowner))
FROM pg_class c WHERE c.oid = $1
