-- The script of attachments.rs for the tables $1. Parents come first, because their statements recurse to partitions.
SELECT string_agg(statement || ';', E'\n' ORDER BY (SELECT count(*) FROM pg_partition_ancestors(t)), step)
FROM unnest($1::regclass[]) t, LATERAL (
    SELECT DISTINCT 1, format('COMMENT ON %s %s IS %L', split_part(o.type, ' ', 1), o.identity, c.description)
        FROM pg_depend d JOIN pg_description c ON (c.classoid, c.objoid) = (d.classid, d.objid), pg_identify_object(c.classoid, c.objoid, c.objsubid) o
        WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = t AND d.deptype IN ('a', 'i') AND o.type IN ('policy', 'statistics object', 'sequence')
    UNION ALL SELECT 1, format('COMMENT ON TRIGGER %I ON %s IS %L', tgname, t, description)
        FROM pg_trigger g JOIN pg_description ON (classoid, objoid) = (g.tableoid, g.oid) WHERE tgrelid = t AND NOT tgisinternal
    UNION ALL SELECT 1, format('ALTER TABLE %s %s TRIGGER %I', t,
            CASE g.tgenabled WHEN 'D' THEN 'DISABLE' WHEN 'A' THEN 'ENABLE ALWAYS' WHEN 'R' THEN 'ENABLE REPLICA' ELSE 'ENABLE' END, g.tgname)
        FROM pg_trigger g JOIN pg_trigger parent ON parent.oid = g.tgparentid WHERE g.tgrelid = t AND NOT g.tgisinternal AND g.tgenabled <> parent.tgenabled
    UNION ALL SELECT 1, format('ALTER INDEX %s ALTER COLUMN %s SET STATISTICS %s', indexrelid::regclass, attnum, attstattarget)
        FROM pg_index JOIN pg_attribute ON attrelid = indexrelid WHERE indrelid = t AND attstattarget >= 0
    UNION ALL SELECT 1, format('ALTER STATISTICS %s.%I SET STATISTICS %s', stxnamespace::regnamespace, stxname, stxstattarget)
        FROM pg_statistic_ext WHERE stxrelid = t AND stxstattarget >= 0
    -- A role that may not give statistics away keeps them.
    UNION ALL SELECT 2, format('ALTER STATISTICS %s.%I OWNER TO %s', stxnamespace::regnamespace, stxname, stxowner::regrole)
        FROM pg_statistic_ext WHERE stxrelid = t AND ((SELECT rolsuper FROM pg_roles WHERE rolname = current_user)
            OR pg_has_role(stxowner, 'USAGE') AND has_schema_privilege(stxowner, stxnamespace, 'CREATE'))
    UNION ALL SELECT 1, format('GRANT %s ON SEQUENCE %s TO %s WITH GRANT OPTION', e.privilege_type, s.oid::regclass, e.grantee::regrole)
        FROM pg_depend d JOIN pg_class s ON (s.tableoid, s.oid) = (d.classid, d.objid), aclexplode(s.relacl) e
        WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = t AND s.relkind = 'S' AND e.is_grantable
    UNION ALL SELECT 1, format('ALTER TABLE %s CLUSTER ON %I', t, relname) FROM pg_index JOIN pg_class c ON c.oid = indexrelid WHERE indrelid = t AND indisclustered
    UNION ALL SELECT 1, format('ALTER TABLE %s SET TABLESPACE %I', c.oid::regclass, s.spcname)
        FROM pg_class c JOIN pg_tablespace s ON s.oid = c.reltablespace WHERE c.oid = ANY (t::oid || ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = t))
) statements (step, statement)
