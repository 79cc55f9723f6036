-- Each move to the bucket has a group of objects, which is noted before the first of them is stored. `live` says which of its stripes were there when it was last looked at.
CREATE TABLE orochi_internal.object_group (
    group_id   bigint PRIMARY KEY,
    -- A copy of the database has the same rows, and must not delete what the original needs.
    database   oid NOT NULL,
    chunk      oid NOT NULL,
    made_at    timestamptz NOT NULL DEFAULT now(),
    live       bigint[],
    unused_at  timestamptz,
    -- The settings at the time of the move. Only health() reads them, to explain missing objects.
    location   jsonb NOT NULL DEFAULT pg_catalog.jsonb_build_object('orochi.s3_endpoint', pg_catalog.current_setting('orochi.s3_endpoint', true),
        'orochi.s3_bucket', pg_catalog.current_setting('orochi.s3_bucket', true), 'orochi.s3_prefix', pg_catalog.current_setting('orochi.s3_prefix', true))
);

-- Objects that no stripe needs any more.
CREATE TABLE orochi_internal.unused_object (
    key        text PRIMARY KEY,
    unused_at  timestamptz NOT NULL DEFAULT now(),
    -- Standbys that have not come so far may still read it.
    unused_lsn pg_lsn NOT NULL
);

-- By what the database knows its own list of needed objects in the bucket, of which it has one at most: where it is, and what it has written there.
CREATE TABLE orochi_internal.object_holder (
    holder     bigint NOT NULL,
    place      text NOT NULL,
    tokens     bigint[] NOT NULL
);
ALTER TABLE orochi_internal.object_holder REPLICA IDENTITY FULL;

CREATE TABLE orochi_internal.tier_transition (
    transition_id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    chunk         oid NOT NULL,
    chunk_name    text NOT NULL,
    from_tier     text NOT NULL,
    to_tier       text NOT NULL,
    moved_at      timestamptz NOT NULL DEFAULT clock_timestamp(),
    moved_by      name NOT NULL,
    stripes       int NOT NULL,
    bytes         bigint NOT NULL
);
CREATE INDEX ON orochi_internal.tier_transition (chunk, moved_at);

CREATE VIEW orochi.tier_transitions AS
    SELECT t.transition_id, t.chunk_name AS chunk, t.from_tier, t.to_tier, t.moved_at, t.moved_by, t.stripes, t.bytes
    FROM orochi_internal.tier_transition t LEFT JOIN pg_catalog.pg_class c ON c.oid = t.chunk
    WHERE pg_catalog.pg_has_role('pg_monitor', 'USAGE') OR pg_catalog.pg_has_role(c.relowner, 'USAGE')
    UNION ALL
    SELECT t.* FROM orochi_internal.remote_tier_transitions() r,
        json_to_record(r) t (transition_id bigint, chunk text, from_tier text, to_tier text, moved_at timestamptz, moved_by name, stripes int, bytes bigint);
COMMENT ON VIEW orochi.tier_transitions IS 'history of tier moves for the chunks that the current user owns';
GRANT SELECT ON orochi.tier_transitions TO PUBLIC;

-- The row counters of each chunk when orochi.chunk_last_access() last saw them change.
CREATE TABLE orochi_internal.chunk_access (
    chunk       oid PRIMARY KEY,
    tuples      numeric NOT NULL,
    accessed_at timestamptz NOT NULL
);
