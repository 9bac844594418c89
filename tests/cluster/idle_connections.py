"""The guides' step for a service that closes idle connections."""

import collections
import contextlib
import time
import uuid

from namespace import NEVER_RAN, PAID, Namespace
from shell import expect, until

# The keep-alive timeout of gunicorn.
KEEP_ALIVE_SECONDS = 2
PAYMENTS_PER_ROUND = 6
ROUNDS = 3


class IdleConnections(Namespace):
    # The resource that the guide creates, and the place of the timeout in it.
    idle_policy = ""
    idle_timeout_path = ""

    @contextlib.contextmanager
    def idle_timeout(self):
        """Tries both forms of the guide's step, and leaves the timeout set for the caller."""
        self.check_idle_payments("without the guide's timeout", is_safe=False)
        self.run(self.guide("idle-timeout"))
        self.check_idle_payments("with the guide's new policy", is_safe=True)

        removal = f'[ {{ "op": "remove", "path": "{self.idle_timeout_path}" }} ]'
        self.run(f"kubectl patch {self.idle_policy} --type json --patch-file /dev/stdin", removal)
        self.check_idle_payments("with a policy that lacks the timeout", is_safe=False)
        self.run(self.guide("add-idle-timeout"))
        self.check_idle_payments("with the guide's patch of that policy", is_safe=True)

        yield
        self.run(f"kubectl delete {self.idle_policy}")

    def check_idle_payments(self, how, is_safe):
        until("the proxies have the change", lambda: (NEVER_RAN not in self.pay_after_idle_time()) == is_safe)

        ends = collections.Counter()
        for _ in range(ROUNDS):
            ends.update(self.pay_after_idle_time())

        summary = "; ".join(f"{count} x {end}" for end, count in ends.items())
        self.report(f"a service that closes idle connections, {how}", summary)
        expect(set(ends) <= {PAID, NEVER_RAN} and (NEVER_RAN not in ends) == is_safe, f"idle connections {how}: {summary}")

    def pay_after_idle_time(self):
        """Opens connections, leaves them idle, and returns what the retries of the next payments get."""
        for _ in range(PAYMENTS_PER_ROUND):
            self.send()
        # The idle time is the subject of this test.
        time.sleep(KEEP_ALIVE_SECONDS + 0.5)

        ends = []
        for _ in range(PAYMENTS_PER_ROUND):
            payment = {"path": f"/payments?keepAlive={KEEP_ALIVE_SECONDS}", "key": str(uuid.uuid4())}
            self.send(**payment)
            ends.append("{status}, ran {runs}".format(**self.send(**payment)))
        return ends
