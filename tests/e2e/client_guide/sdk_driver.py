"""Makes calls with an SDK's example of examples/clients/, and prints what came of each."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import example
from intent import Unsettled

SDK = sys.argv[1]


def call(api: str, key: str, text: str) -> str:
    if SDK == "stripe":
        params = {"amount": 100, "currency": "eur", "description": text}
        return example.pay(api, "sk_test_of_alice", key, params, retries=2).id
    params = {"model": "any", "messages": [{"role": "user", "content": text}]}
    return example.complete(api, "sk-of-alice", key, params, retries=2).id


def outcome(case: dict[str, Any]) -> dict[str, Any]:
    """Calls once for each text, and describes the last call."""
    for text in case["texts"]:
        try:
            result = {"id": call(case["api"], case["key"], text)}
        except Exception as raised:  # noqa: BLE001
            is_unsettled = isinstance(raised, Unsettled)
            error = raised.__cause__ if is_unsettled else raised
            source = getattr(error, "error", error)
            result = {
                "exception": type(error).__name__,
                "code": getattr(source, "code", None),
                "message": str(error),
                "unsettled": is_unsettled,
            }
    return result


first, *others = json.loads(sys.argv[2])
# The first call runs alone, because the SDKs import their modules on first use.
results = [outcome(first)]
with ThreadPoolExecutor(max_workers=len(others)) as pool:
    print(json.dumps(results + list(pool.map(outcome, others))))
