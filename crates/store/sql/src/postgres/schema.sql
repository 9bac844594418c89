CREATE SCHEMA IF NOT EXISTS idempotency_v1;

CREATE TABLE idempotency_v1.records (
    key bytea PRIMARY KEY,
    version bigint NOT NULL,
    expires bigint NOT NULL,
    open_since bigint,
    head bytea NOT NULL,
    response bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.02);
-- A response is compressed or sealed already, and is read in pieces.
ALTER TABLE idempotency_v1.records ALTER response SET STORAGE EXTERNAL;
CREATE INDEX records_by_expiry ON idempotency_v1.records (expires);
CREATE INDEX open_records ON idempotency_v1.records (key) WHERE open_since IS NOT NULL;

-- The store's time is the server's plus this many milliseconds, which undo the jumps of its clock.
CREATE TABLE idempotency_v1.clock (correction bigint NOT NULL);
INSERT INTO idempotency_v1.clock VALUES (0);
