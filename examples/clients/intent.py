import http.client
import itertools
import random
import time
import urllib.error
import urllib.request

AGAIN = {"in-flight", "store-unavailable", "store-full", "over-share", "execution-unavailable", "body-timeout"}
REJECTED = {
    "missing-key", "invalid-key", "invalid-scope", "invalid-request", "grpc-not-protected",
    "upgrade-not-protected", "payload-too-large", "mismatch", "misconfigured",
}


class Unsettled(Exception):
    """It may have taken effect. Keep the key, find out, and only then decide."""


class Rejected(Exception):
    """Nothing has run, and sending it again changes nothing."""


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_):
        return None


_opener = urllib.request.build_opener(_NoRedirects)


def _post(url, body, headers, timeout):
    request = urllib.request.Request(url, data=body, headers=headers, method="POST")
    try:
        with _opener.open(request, timeout=timeout) as answer:
            return answer.status, answer.headers, answer.read()
    except urllib.error.HTTPError as answer:  # any status but 2xx
        with answer:
            return answer.code, answer.headers, answer.read()


def send(url, key, body, headers, patience=60.0, timeout=10.0, resent=False):
    """Status, headers and body of the service's answer. `body` is bytes, serialized once."""
    headers = {**headers, "Idempotency-Key": key}
    give_up = time.monotonic() + patience
    for attempt in itertools.count(1 if resent else 0):
        why, least = "no answer", 0
        try:
            status, fields, content = _post(url, body, headers, timeout)
        except (OSError, http.client.HTTPException):
            pass  # the outcome is unknown; the next attempt finds out
        else:
            # If the outcome is unknown, the answer says nothing, and the next attempt finds out.
            is_unknown = fields.get("idempotent-outcome") == "unknown"
            refusal = None if is_unknown else fields.get("x-idempotency-refusal")
            why = refusal or f"status {status}"
            if refusal in REJECTED and attempt == 0:
                raise Rejected(why)
            if refusal is not None and refusal not in AGAIN:
                raise Unsettled(why)
            is_known = refusal is None and not is_unknown
            if is_known and status in (401, 403, 407) and attempt > 0:
                raise Unsettled(why)  # says nothing about earlier attempts
            if is_known and status < 500 and status not in (408, 425, 429):
                return status, fields, content
            after = fields.get("retry-after", "")
            least = int(after) if after.isdecimal() else 0
        pause = least + random.uniform(0, min(20, 0.5 * 2 ** min(attempt, 10)))
        if time.monotonic() + pause > give_up:
            raise Unsettled(why)
        time.sleep(pause)
