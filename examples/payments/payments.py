"""Payments that are made once, and whose outcome can always be found out."""

import uuid
from sqlite3 import Connection

import provider

SCHEMA = """CREATE TABLE IF NOT EXISTS payments (
    account TEXT NOT NULL, key TEXT NOT NULL, state TEXT NOT NULL, reference TEXT, PRIMARY KEY (account, key))"""
INSERT = "INSERT INTO payments VALUES (?, ?, ?, ?) ON CONFLICT (account, key) DO NOTHING"
SELECT = "SELECT state, reference FROM payments WHERE account = ? AND key = ?"
FINISH = "UPDATE payments SET state = ? WHERE account = ? AND key = ? AND state = 'pending'"
STATUS = {"paid": 201, "declined": 402, "cancelled": 410}

Answer = tuple[int, dict[str, object]]


def pay(db: Connection, account: str, key: str, order: str, amount: int) -> Answer:
    """Handles POST /payments."""
    reference = str(uuid.uuid4())
    with db:  # Committed before the charge, so a key without a row has charged nothing.
        is_first = db.execute(INSERT, (account, key, "pending", reference)).rowcount == 1
    if is_first:
        state = provider.charge(reference, order, amount)
        with db:
            db.execute(FINISH, (state, account, key))
    return settle(db, account, key)


def settle(db: Connection, account: str, key: str) -> Answer:
    """Handles POST /settle: makes the key's outcome final, and returns it."""
    with db:  # Closes the key: an original that arrives later finds this row, and charges nothing.
        db.execute(INSERT, (account, key, "cancelled", None))
    state, reference = db.execute(SELECT, (account, key)).fetchone()
    if state == "pending":
        # The original may be about to charge. The provider has its charge, or refuses it from now on.
        state = provider.cancel(reference)
        with db:
            db.execute(FINISH, (state, account, key))
    return STATUS[state], {"state": state, "reference": reference}
