"""The cases in which the filter, or another part of the chart, is missing for a while."""

import contextlib
import re
import uuid

from namespace import NOT_PORTABLE, PAID, QUICK, Namespace
from shell import ROOT, expect, until

# The route's retries would repeat the last two. Only without a body does Node send a header in Latin-1.
WITH_FAILURES = [*QUICK * 2, {"delay": 0, "status": 500}, {"delay": 0, "status": 500, "headers": NOT_PORTABLE, "body": ""}]
KEPT_CONNECTIONS = 40
AT_MOST_ONCE = ("ran 0", "ran 1")
# What a payment gets without each resource that it needs.
REFUSALS = {
    "WasmPlugin/idempotency": 503,
    "WasmPlugin/idempotency-body-reader": 500,
    "EnvoyExtensionPolicy/idempotency": 503,
    "Deployment/idempotency-store": 503,
}


class Losses(Namespace):
    @contextlib.contextmanager
    def outage(self, case, kinds=QUICK, rate=20):
        """Pays on kept connections until payments pass again. A payment may be refused, but not run twice or be blocked without a run."""
        self.ask("start", url=f"{self.url}/payments", host=self.host, rate=rate, kinds=kinds, connections=KEPT_CONNECTIONS, patience=1)
        self.pay_on_each_connection()
        yield
        self.await_payments()
        self.pay_on_each_connection()

        ends = self.ask("stop")["ends"]
        repeated = sum(count for end, count in ends.items() if not end.endswith(AT_MOST_ONCE))
        once = sum(count for end, count in ends.items() if end.endswith("ran 1"))
        blocked = sum(count for end, count in ends.items() if end.endswith("424, ran 0"))
        self.report(case, f"{repeated} of {sum(ends.values())} ran twice; {once} ran once; {blocked} were blocked without a run")
        expect(PAID in ends and not repeated and not blocked, f"{case}: {ends}")

    def pay_on_each_connection(self):
        self.ask("more", count=KEPT_CONNECTIONS)

    def await_payments(self):
        until("payments pass", lambda: self.ask("probe") == [PAID], 240)

    def await_refusal(self, status):
        until(f"payments get {status}", lambda: self.ask("probe") == [f"{status}, ran 0"], 240)
        self.pay_on_each_connection()

    def resources(self, command="helm get manifest idempotency"):
        """The manifests of the release, by KIND/NAME."""
        manifests = {}
        for manifest in re.split(r"(?m)^---$", self.run(command)):
            if found := re.search(r"(?m)^kind: (\w+)\nmetadata:\n  name: (\S+)", manifest):
                manifests[f"{found[1]}/{found[2]}"] = manifest
            else:
                expect("kind:" not in manifest, f"a resource without a name: {manifest}")
        return manifests

    @contextlib.contextmanager
    def pruned(self, manifest):
        self.run("kubectl delete -f -", manifest)
        yield
        self.apply_as_helm(manifest)

    def apply_as_helm(self, manifest):
        """In Helm's name, so that its next upgrade finds no conflict."""
        self.run("kubectl apply --server-side --field-manager helm -f -", manifest)
        self.run(f"kubectl annotate -f - meta.helm.sh/release-name=idempotency meta.helm.sh/release-namespace={self.namespace}", manifest)

    def check_losses(self):
        """Deletes each resource, and applies it again. The caller has let the route retry a 500."""
        until("the route retries", lambda: all(self.send("/uncovered?status=500")["runs"] == 3 for _ in range(4)))
        resources = self.resources()

        with self.outage(f"each of {len(resources)} resources is deleted, and applied again", WITH_FAILURES, rate=10):
            for name, manifest in resources.items():
                with self.pruned(manifest):
                    if name in REFUSALS:
                        self.await_refusal(REFUSALS[name])
                    else:
                        self.pay_on_each_connection()
                self.await_payments()
                self.pay_on_each_connection()
                expect(self.ask("repeated") == 0, f"payments ran twice without {name}, or at its return")

    def check_backstop(self, name):
        """Without the resource that has the filter, only covered requests are refused."""
        with self.pruned(self.resources()[name]):
            for path in ["/payments", "/%70ayments"]:
                self.await_backstop(path)
            until("other requests pass", lambda: all(self.send("/uncovered")["status"] == 201 for _ in range(4)))
            answers = [self.send("/payment"), self.send(method="GET")]
        self.await_filter()
        self.await_sidecars()

        expect([answer["status"] for answer in answers] == [201, 200], f"without {name}: {answers}")
        self.report(f"without {name}", "503, ran 0; uncovered requests pass")

    def check_backstop_alert(self, pods):
        """One of the series that the alert selects has counted a refusal."""
        alert = (ROOT / "observability/alerts.yaml").read_text().partition("IdempotencyBackstopRefuses")[2].partition("for:")[0]
        selectors = re.findall(r'(\w+)\{(\w+)=~?"(.*?)"', alert)
        metrics = "".join(map(self.metrics_of, pods))
        has_counted = any(re.search(rf'(?m)^{name}\{{.*{label}="{value}".* [1-9]', metrics) for name, label, value in selectors)
        expect(has_counted, f"none of {selectors} has counted the backstop's refusals")

    def await_backstop(self, path):
        """A connection from before still has the filter, so a payment may run once until then."""

        def is_refused():
            key = str(uuid.uuid4())
            answers = [self.send(path, key=key) for _ in range(2)]
            expect(answers[1]["runs"] <= 1, f"{path} ran twice: {answers}")
            return [(answer["status"], answer["runs"]) for answer in answers] == [(503, 0)] * 2

        until(f"{path} gets 503", lambda: all(is_refused() for _ in range(4)))

    def await_sidecars(self):
        """The client's sidecar keeps connections to a listener without the filter, until that has drained."""
        if self.has_sidecars:
            self.run("helm test idempotency")
