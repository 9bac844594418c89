-- swap.sql for one row that is expected to have the version $2. $1 to $7 are single values.
WITH needs_primary_key AS (
    -- It inserts nothing, but fails like every other write until a restore has made the key.
    INSERT INTO idempotency_v1.records SELECT WHERE false ON CONFLICT (key) DO NOTHING
)
UPDATE idempotency_v1.records
SET version = $3, expires = $4, open_since = $5, head = $6, response = coalesce($7, response)
WHERE key = $1 AND version = $2 AND {settings}
-- The clock is read after the write. A division by zero undoes it.
RETURNING 1 / (clock_timestamp() <= $8)::int
