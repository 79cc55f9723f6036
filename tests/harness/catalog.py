"""What an extension has put into a database, in a form in which two databases can be compared."""

from .session import ok

# Each query gives the name of an object and what it is. Names of types and functions have their schemas, for the search_path is empty.
_MEMBERS = """SELECT classid::regclass::text, objid FROM pg_depend
    WHERE refclassid = 'pg_extension'::regclass AND refobjid = (SELECT oid FROM pg_extension WHERE extname = '{}') AND deptype = 'e'"""
_QUERIES = {
    "function": """SELECT p.oid::regprocedure::text, concat_ws(' | ', pg_get_function_arguments(p.oid), pg_get_function_result(p.oid), p.prokind, l.lanname,
        p.provolatile, p.proparallel, p.proisstrict, p.prosecdef, p.proleakproof, p.proretset, p.procost, p.prorows, p.prosupport, p.proconfig,
        p.probin, p.prosrc,
        pg_get_function_sqlbody(p.oid), p.proacl, p.proowner::regrole, obj_description(p.oid, 'pg_proc'))
        FROM members JOIN pg_proc p ON objid = p.oid JOIN pg_language l ON l.oid = p.prolang WHERE classid = 'pg_proc'""",
    "aggregate": """SELECT p.oid::regprocedure::text, concat_ws(' | ', a.aggkind, a.aggtransfn, a.aggfinalfn, a.aggcombinefn, a.aggserialfn, a.aggdeserialfn,
        a.aggfinalextra, a.aggfinalmodify, a.aggsortop, a.aggtranstype::regtype, a.aggtransspace, a.agginitval)
        FROM members JOIN pg_proc p ON objid = p.oid JOIN pg_aggregate a ON a.aggfnoid = p.oid WHERE classid = 'pg_proc'""",
    "relation": """SELECT c.oid::regclass::text, concat_ws(' | ', c.relkind, c.relacl, c.relowner::regrole, c.relrowsecurity, c.relforcerowsecurity,
        c.relam, c.reltablespace, c.reloptions, obj_description(c.oid, 'pg_class'), CASE c.relkind WHEN 'v' THEN pg_get_viewdef(c.oid) END)
        FROM members JOIN pg_class c ON objid = c.oid WHERE classid = 'pg_class'""",
    "column": """SELECT c.oid::regclass || '.' || a.attname, concat_ws(' | ', format_type(a.atttypid, a.atttypmod), a.attnotnull, a.attidentity, a.attgenerated,
        a.attacl, pg_get_expr(d.adbin, d.adrelid), col_description(c.oid, a.attnum))
        FROM members JOIN pg_class c ON objid = c.oid JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
        LEFT JOIN pg_attrdef d ON d.adrelid = c.oid AND d.adnum = a.attnum WHERE classid = 'pg_class'""",
    "order of columns": """SELECT c.oid::regclass::text, string_agg(a.attname, ', ' ORDER BY a.attnum)
        FROM members JOIN pg_class c ON objid = c.oid JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
        WHERE classid = 'pg_class' GROUP BY c.oid""",
    "constraint": """SELECT conrelid::regclass || '.' || conname, pg_get_constraintdef(k.oid) FROM members JOIN pg_constraint k ON conrelid = objid
        WHERE classid = 'pg_class' AND contype <> 'n'""",
    "index": "SELECT indexrelid::regclass::text, pg_get_indexdef(indexrelid) FROM members JOIN pg_index ON indrelid = objid WHERE classid = 'pg_class'",
    "trigger": """SELECT tgrelid::regclass || '.' || tgname, pg_get_triggerdef(t.oid) FROM members JOIN pg_trigger t ON tgrelid = objid
        WHERE NOT tgisinternal""",
    "policy": """SELECT polrelid::regclass || '.' || polname, concat_ws(' | ', polcmd, polroles, pg_get_expr(polqual, polrelid))
        FROM members JOIN pg_policy ON polrelid = objid""",
    "type": """SELECT t.oid::regtype::text, concat_ws(' | ', typtype, typlen, typbyval, typalign, typstorage,
        typinput, typoutput, typreceive, typsend, typmodin, typacl)
        FROM members JOIN pg_type t ON objid = t.oid WHERE classid = 'pg_type'""",
    "operator": """SELECT o.oid::regoperator::text, concat_ws(' | ', oprcode, oprcom::regoperator, oprnegate::regoperator, oprrest, oprjoin)
        FROM members JOIN pg_operator o ON objid = o.oid WHERE classid = 'pg_operator'""",
    "cast": """SELECT concat_ws(' to ', castsource::regtype, casttarget::regtype), concat_ws(' | ', castfunc::regprocedure, castcontext, castmethod)
        FROM members JOIN pg_cast c ON objid = c.oid WHERE classid = 'pg_cast'""",
    "access method": """SELECT amname, concat_ws(' | ', amtype, amhandler, obj_description(a.oid, 'pg_am'))
        FROM members JOIN pg_am a ON objid = a.oid WHERE classid = 'pg_am'""",
    "schema": """SELECT nspname, concat_ws(' | ', nspacl, obj_description(n.oid, 'pg_namespace')) FROM pg_namespace n
        WHERE nspname IN ('orochi', 'orochi_internal')""",
    "dumped": """SELECT c::regclass::text, condition FROM pg_extension, unnest(extconfig, extcondition) u (c, condition) WHERE extname = 'orochi'""",
    "number of members": "SELECT classid, count(*) FROM members GROUP BY 1",
}


def describe_extension(connection, extension="orochi"):
    """Everything that the extension has made, by kind and name."""
    ok(connection, "SET search_path = ''")
    found = {(kind, name): what for kind, query in _QUERIES.items()
             for name, what in ok(connection, f"WITH members (classid, objid) AS ({_MEMBERS.format(extension)}) {query}")}
    ok(connection, "RESET search_path")
    return found


def differences(found, expected):
    """What two descriptions do not have in common, a line for each object and side."""
    return [f"{'missing' if side is expected else 'too much'}: {' '.join(key)}: {side[key]}"
            for key in sorted(found.keys() | expected.keys()) if found.get(key) != expected.get(key)
            for side in (found, expected) if key in side]
