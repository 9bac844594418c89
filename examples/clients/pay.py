"""Pays for the order in its argument once, however often it is started. docs/guides/clients.md explains it."""

import json
import sqlite3
import sys
import uuid

from intent import Rejected, Unsettled, send

# The service takes two seconds, and each attempt gets one. Give a real service more than it usually needs.
URL = "http://127.0.0.1:10000/payments?delay=2"
HEADERS = {"content-type": "application/json", "x-account-id": "alice"}

order = sys.argv[1]
db = sqlite3.connect("orders.db")
db.execute("CREATE TABLE IF NOT EXISTS orders (id PRIMARY KEY, key, body)")
with db:  # Committed before the first attempt. A known order keeps its key and body.
    row = (order, str(uuid.uuid4()), json.dumps({"order": order, "amount": 1200}))
    is_new = db.execute("INSERT OR IGNORE INTO orders VALUES (?, ?, ?)", row).rowcount
key, body = db.execute("SELECT key, body FROM orders WHERE id = ?", [order]).fetchone()

try:
    status, _, answer = send(URL, key, body.encode(), HEADERS, timeout=1, resent=not is_new)
    print(status, answer.decode().strip())
except Rejected as why:
    sys.exit(f"Nothing has run ({why}). A corrected order gets a new key.")
except Unsettled as why:
    sys.exit(f"It may have run ({why}). Keep the key, and ask the service.")
