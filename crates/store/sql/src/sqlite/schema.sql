-- "IDEM", and the version of this schema.
PRAGMA application_id = 1229210957;
PRAGMA user_version = 1;

CREATE TABLE records (
    key BLOB NOT NULL UNIQUE,
    version INTEGER NOT NULL,
    expires INTEGER NOT NULL,
    open_since INTEGER,
    head BLOB NOT NULL,
    response BLOB NOT NULL
) STRICT;
CREATE INDEX records_by_expiry ON records (expires);
CREATE INDEX open_records ON records (key) WHERE open_since IS NOT NULL;

-- The store's time at one moment, and what the machine's clocks said then.
CREATE TABLE clock (
    store INTEGER NOT NULL,
    wall INTEGER NOT NULL,
    boot TEXT NOT NULL,
    uptime INTEGER NOT NULL
) STRICT;
