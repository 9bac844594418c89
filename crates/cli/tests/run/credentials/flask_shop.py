"""A shop whose session cookie changes with each login and each order. It prints its port."""

import secrets

from flask import Flask, session
from werkzeug.serving import make_server

app = Flask(__name__)
app.secret_key = secrets.token_hex()
orders = []


@app.get("/login/<user>")
def log_in(user):
    session.update(user=user, login=secrets.token_hex(4))
    return ""


@app.post("/orders")
def place_order():
    orders.append(session["user"])
    session["last_order"] = len(orders)
    return session["user"], 201


@app.get("/orders")
def list_orders():
    return " ".join(orders)


server = make_server("127.0.0.1", 0, app)
print(server.server_port, flush=True)
server.serve_forever()
