-- Refuses a write that a foreign key cannot check while only one of its tables is distributed. Arguments: the key, its local table, that table's node.
CREATE FUNCTION orochi_internal.pending_foreign_key() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE feature_not_supported USING MESSAGE = format('cannot check foreign key "%s" for this %s', TG_ARGV[0], TG_OP),
        DETAIL = format('It links a distributed or reference table with %s, which is local to node %s.', TG_ARGV[1], TG_ARGV[2]),
        HINT = 'On that node, distribute the local table too, or drop the foreign key.';
END $$;
