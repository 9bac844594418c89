"""The client of the payment provider at PROVIDER_URL. Each call returns a final state, or raises."""

import json
import os
import urllib.request

URL = os.environ.get("PROVIDER_URL", "http://127.0.0.1:8081")
TIMEOUT = 30


def charge(reference: str, order: str, amount: int) -> str:
    """Charges the card, unless the reference has been cancelled."""
    return _post("/charge", {"reference": reference, "order": order, "amount": amount})


def cancel(reference: str) -> str:
    """Returns the state of the reference's charge. If it has none, it is cancelled, and never gets one."""
    return _post("/cancel", {"reference": reference})


def _post(path: str, body: dict[str, object]) -> str:
    request = urllib.request.Request(URL + path, json.dumps(body).encode(), {"content-type": "application/json"})
    with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
        state: str = json.load(response)["state"]
    if state not in ("paid", "declined", "cancelled"):
        raise ValueError(f"the provider's state {state!r} is not final")
    return state
