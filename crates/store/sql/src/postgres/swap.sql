-- $1 to $7 have one item for each row. $8 is the server's time after which nothing may be written.
WITH settings AS MATERIALIZED (
    SELECT {settings}
), given AS MATERIALIZED (
    SELECT one.* FROM settings, unnest($1, $2, $3, $4, $5, $6, $7) WITH ORDINALITY
        AS one (key, expected, version, expires, open_since, head, response, place)
), updated AS (
    UPDATE idempotency_v1.records AS old
    SET version = given.version, expires = given.expires, open_since = given.open_since, head = given.head,
        response = coalesce(given.response, old.response)
    FROM given WHERE old.key = given.key AND old.key = ANY ($1) AND old.version = given.expected
    RETURNING old.version
), inserted AS (
    INSERT INTO idempotency_v1.records
    SELECT key, version, expires, open_since, head, coalesce(response, '') FROM given WHERE expected IS NULL ORDER BY place
    -- It fails without the primary key, which a restore makes only after it has filled the table.
    ON CONFLICT (key) DO NOTHING
    RETURNING version
)
-- The aggregate waits for all writes, so the clock is read after them. A division by zero undoes them.
SELECT array_agg(version), 1 / (clock_timestamp() <= $8)::int
FROM (TABLE updated UNION ALL TABLE inserted) AS written
