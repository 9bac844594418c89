"""The guides' own way to protection and back: shadow mode, the change to enforcing, and the removal."""

import json
import re
import uuid

from cases import Cases
from namespace import QUICK
from shell import expect, until

# The guides say that the retry of a payment from before the change runs once more.
FROM_SHADOW_MODE = ("201 and another 201, ran 2",)
PASSED = r"PASS: \d+ claimed, and nothing was seen that would make enforcing unsafe"
VERDICT = r"(?m)^  ((?:PASS|NOT YET|NO EVIDENCE|UNREADABLE):.*)"
# Only from this version of Helm can the chart delete the pods of its test.
DELETES_AFTER_LOGS = (4, 0, 5)


class Shadow(Cases):
    shadow_revision = 0

    def check_from_shadow_mode(self, notes, proxies, namespace):
        """The upgrade to shadow mode has printed `notes`."""
        expect("IN SHADOW MODE" in notes and "protected once" not in notes, f"the notes in shadow mode: {notes}")
        self.check_shadow_run(proxies, namespace)
        self.shadow_revision = self.revision()

        self.edit_values("mode: shadow", "mode: enforce")
        with self.older_connections("connections from shadow mode"), self.load("the change to enforcing", QUICK, also=FROM_SHADOW_MODE):
            printed = self.run(self.shared_step("upgrade"))
        self.check_printed(notes + printed)
        return printed

    def revision(self):
        return json.loads(self.run("helm status idempotency -o json"))["version"]

    def check_printed(self, printed):
        expect("WARNING" not in printed, printed)
        self.check_test_pods(printed)
        self.report("the guide", f"helm test passes at the first try; {len(printed.splitlines())} lines of output")

    def check_removal(self, restart):
        """`restart` is the guide's script that ends older connections."""
        self.run(self.shared_step("disable") + restart)
        self.await_filter(is_there=False)
        self.check_uninstall()

    def check_without_shadow_mode(self):
        self.run(self.shared_step("disable"))
        self.await_filter(is_there=False)
        with self.older_connections():
            self.run(self.upgrade())
            self.run("helm test idempotency --logs")

    def check_shadow_run(self, proxies, namespace):
        pods = self.pods_of(proxies, namespace)

        def verdicts_with_evidence():
            for _ in range(4):
                key = str(uuid.uuid4())
                answers = [self.send(key=key) for _ in range(2)]
                expect([(answer["status"], answer["runs"]) for answer in answers] == [(201, 1), (201, 2)], f"in shadow mode: {answers}")

            verdicts = self.shadow_verdicts(proxies)
            return len(verdicts) == len(pods) and not any(verdict.startswith(("NO EVIDENCE", "UNREADABLE")) for verdict in verdicts) and verdicts

        verdicts = until("each proxy has claimed a key", verdicts_with_evidence)
        expect(all(re.fullmatch(PASSED, verdict) for verdict in verdicts), f"the shadow run: {verdicts}")
        self.report("shadow mode", f"each retry ran again; the manual's check prints {' and '.join(verdicts)}")

    def shadow_verdicts(self, proxies):
        """The line of each verdict. The guide's loop ends at the first proxy that doesn't pass."""
        ended = self.shell.attempt(f"PROXIES={proxies}\n" + self.own_step("check"))
        verdicts = re.findall(VERDICT, ended.stdout)
        has_passed = bool(verdicts) and verdicts[-1].startswith("PASS")
        expect((ended.returncode == 0) == has_passed, ended.stdout + ended.stderr)
        # Only the lines above the verdict say which counter has risen.
        expect(not any(verdict.startswith("NOT YET") for verdict in verdicts), ended.stdout)
        return verdicts

    def check_test_pods(self, printed):
        """`printed` has the output of one `helm test --logs`."""
        version = re.search(r"v(\d+)\.(\d+)\.(\d+)", self.run("helm version --short")).groups()
        if tuple(map(int, version)) < DELETES_AFTER_LOGS:
            return

        logs = re.findall(r"(?m)^POD LOGS: (\S+)", printed)
        expect(len(logs) == len(set(logs)) == 2, f"helm test has printed the logs of {logs}")
        left = self.run("kubectl get pods -l 'app.kubernetes.io/component in (wait, verify)' -o name")
        expect(not left, f"helm test has left {left}")
