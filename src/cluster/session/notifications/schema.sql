-- Committed notifications that another node has not confirmed yet. A row has those of one transaction, as JSON.
CREATE TABLE orochi_internal.notification_outbox (
    node          int,
    id            bigint,
    created_at    timestamptz NOT NULL,
    notifications text NOT NULL,
    PRIMARY KEY (node, id)
);
-- The outbox rows of other nodes that were delivered here, and that may be sent again.
CREATE TABLE orochi_internal.notification_receipt (
    node int,
    id   bigint,
    PRIMARY KEY (node, id)
);
