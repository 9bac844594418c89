"""The guides' own way to protection and back: shadow mode, the change to enforcing, and the removal."""

import re
import uuid

from cases import Cases
from namespace import QUICK
from shell import expect, until

# The guides say that the retry of a payment from before the change runs once more.
FROM_SHADOW_MODE = ("201 and another 201, ran 2",)


class Shadow(Cases):
    metrics_port = 0

    def check_from_shadow_mode(self, values, proxies, namespace, last_step=""):
        """`last_step` is what the guide does after the upgrade that enforces."""
        self.shell.write("values.yaml", values)
        self.run('helm install idempotency "$CHART" -f values.yaml --set enabled=false --wait')
        self.settle(proxies, namespace)
        self.run(self.upgrade())
        self.check_shadow_run(proxies, namespace)

        compare = self.guide("compare")
        with self.older_connections("connections from shadow mode"), self.load("the change to enforcing", QUICK, also=FROM_SHADOW_MODE):
            self.run(compare + self.guide("enforce") + last_step)
            self.run("helm test idempotency --logs")
        self.check_the_table()

        render = compare.splitlines(keepends=True)[0]
        self.run(render + self.guide("check-removal") + self.guide("disable"))
        self.await_filter(is_there=False)
        self.check_uninstall()

    def check_shadow_run(self, proxies, namespace):
        pods = self.run(f"kubectl -n {namespace} get pods -l {self.selector_of(proxies, namespace)} -o jsonpath={{.items[*].metadata.name}}").split()

        def verdicts_with_evidence():
            for _ in range(4):
                key = uuid.uuid4().hex
                answers = [self.send(key=key) for _ in range(2)]
                expect([(answer["status"], answer["runs"]) for answer in answers] == [(201, 1), (201, 2)], f"in shadow mode: {answers}")

            verdicts = [self.verdict_of(pod, namespace) for pod in pods]
            return all("NO EVIDENCE" not in verdict for verdict in verdicts) and verdicts

        verdicts = until("each proxy has claimed a key", verdicts_with_evidence)
        expect(all(re.fullmatch(r"PASS: \d+ claimed", verdict) for verdict in verdicts), f"the shadow run: {verdicts}")
        self.report("shadow mode", f"each retry ran again; the manual's check prints {' and '.join(verdicts)}")

    def verdict_of(self, pod, namespace):
        self.run(f"kubectl get --raw /api/v1/namespaces/{namespace}/pods/{pod}:{self.metrics_port}/proxy/stats/prometheus > metrics")
        return self.run(self.guide("check", "operate/roll-out.md") + 'check "file://$PWD/metrics"').strip()
