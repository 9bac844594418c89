-- swap.sql for one row that is expected to be absent. $1 to $7 are single values.
INSERT INTO idempotency_v1.records SELECT $1, $3, $4, $5, $6, coalesce($7, '') WHERE {settings}
ON CONFLICT (key) DO NOTHING
-- The clock is read after the write. A division by zero undoes it.
RETURNING 1 / (clock_timestamp() <= $8)::int
