"""The cases that several targets share."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import urllib.request
import uuid

from losses import Losses
from namespace import CHART_PAGE, MALFORMED_KEY, QUICK
from restarts import Restarts
from shell import expect, until

# The VM of the old module may end before its execution does.
CUT_OFF = ("424, ran 1", "424, ran 0")
# The commit of 0.12.0, as in dev/make/test.mk.
RELEASED = "9daf6dd6"
HELD_CONNECTIONS = 20
# At each moment, some of these are running.
WITH_SLOW = [*QUICK * 2, {"delay": 3}]
STORE = "deployment/idempotency-store"
WITH_GRPC = "--set filter.defaults.grpc=protect"
# The guides' settings that need `detached`, each with the lines of its list.
OF_DETACHED = r"(?m)^ *(routeTable|execution|respond_timeout|in_flight|wait_timeout|wait_for_service):.*\n(-.*\n)*"
WITH_ORDER = '''--set-json 'filter.defaults.labels=["method", "path", "key", {"name": "order", "from": {"body": "/order_id"}}]' '''


class Cases(Losses, Restarts):
    def check_refusal(self, words, flags="", manifests=None):
        if manifests:
            self.shell.apply(manifests)
        ended = self.shell.attempt(self.upgrade(f"--dry-run=server {flags}"))
        if manifests:
            self.run("kubectl delete -f -", manifests)
        expect(ended.returncode != 0 and words in ended.stderr, f"expected the refusal {words!r}, got {ended.stderr!r}")
        self.report("the install refuses, and names", words)

    def check_failed_job(self, case: str, flags: str, finding: str) -> None:
        ended = self.shell.attempt(self.upgrade(flags))
        expect(ended.returncode != 0 and finding in ended.stdout + ended.stderr, f"Helm doesn't print the finding: {ended}")
        self.run(self.upgrade())
        self.report(case, "the upgrade fails, and prints the finding")

    def check_first_install_refuses(self, words, manifests):
        self.shell.apply(manifests)
        # This renders as a first install, also while the release exists.
        ended = self.shell.attempt('helm template idempotency "$CHART" -f values.yaml --set enabled=false --dry-run=server')
        notes = self.run(self.upgrade("--dry-run=server"))
        self.run("kubectl delete -f -", manifests)
        expect(ended.returncode != 0 and words in ended.stderr, f"expected the refusal {words!r}, got {ended.stderr!r}")
        expect(words in notes, f"the upgrade's notes lack {words!r}")
        self.report("a first install refuses, and an upgrade warns of", words)

    @contextlib.contextmanager
    def older_connections(self, case="connections from before the install"):
        """Opens connections, lets the caller enable the filter and pass `helm test`, and pays on each at once."""
        request = {"url": f"{self.url}/payments?delay=1", "host": self.host, "count": HELD_CONNECTIONS}
        until("the connections are open", lambda: self.ask("hold", **request) == HELD_CONNECTIONS)
        yield
        paid = self.ask("payOnHeld")
        once = paid["ends"].count("201 and 201, ran 1")
        self.report(case, f"{once} of {HELD_CONNECTIONS} ran once; the client still had {paid['open']} open")
        expect(once == HELD_CONNECTIONS, f"{case}: {paid}")

    def check_later_retry(self, case, has_try_timeout):
        """The route has just got two retries. A path that the filter doesn't cover shows when they apply."""
        query = "delay=2" if has_try_timeout else "status=503"
        until("the route retries", lambda: all(self.send(f"/uncovered?{query}")["runs"] == 3 for _ in range(4)))

        failed = [self.send("/payments?status=503") for _ in range(4)]
        expect([(answer["status"], answer["runs"]) for answer in failed] == [(503, 1)] * 4, f"{case}, a payment that fails: {failed}")

        slow = [self.after_a_timeout() for _ in range(4)]
        expect([answer["runs"] for answer in slow] == [1] * 4, f"{case}, a slow payment: {slow}")
        self.report(case, f"4 that fail and 4 slow ones ran 1; the retries of the slow ones got {[answer['status'] for answer in slow]}")

    def await_no_retries(self):
        until("the route no longer retries", lambda: all(self.send("/uncovered?status=503")["runs"] == 1 for _ in range(8)))

    def check_inline_retry(self, case, url=None, **more):
        """The route retries a 503, and these payments run inline, where the router has no guard."""
        self.check_inline(url, case, **more)
        failed = [self.send("/payments?status=503", url, **more) for _ in range(4)]
        expect([(answer["status"], answer["runs"]) for answer in failed] == [(503, 1)] * 4, f"{case}, a payment that fails: {failed}")
        self.report(case, "with retries on the route, 4 that fail ran 1")

    def check_inline_values(self, retrying_route, settle=lambda: None):
        """`retrying_route` is a context in which the route retries a 500 twice. Afterwards the release has the guide's values again."""
        guide_values = (self.shell.folder / "values.yaml").read_text()
        self.edit_values(OF_DETACHED, "")
        self.edit_values("detached: true", "detached: false")
        self.run(self.upgrade())
        settle()
        self.run("helm test idempotency --logs")
        until("payments run inline", lambda: all(self.after_a_timeout()["status"] == 424 for _ in range(4)))

        with retrying_route:
            until("the route retries", lambda: all(self.send("/uncovered?status=500")["runs"] == 3 for _ in range(8)))
            # This renders as a first install, which must accept the route.
            self.run('helm template idempotency "$CHART" -f values.yaml --dry-run=server')
            for _ in range(8):
                self.check_failed_payment("without `detached`")
        self.await_no_retries()
        self.report("inline payments, and a route that retries", "8 x 500 and then 424, ran 1; uncovered requests ran 3")

        self.shell.write("values.yaml", guide_values)
        self.run(self.upgrade())
        settle()

    def check_failed_payment(self, case):
        key = str(uuid.uuid4())
        answers = [self.send("/payments?status=500", key=key) for _ in range(2)]
        expect([(it["status"], it["runs"]) for it in answers] == [(500, 1), (424, 1)], f"a failed handler {case}: {answers}")

    @contextlib.contextmanager
    def applied(self, manifests):
        self.shell.apply(manifests)
        yield
        self.run("kubectl delete -f -", manifests)

    def check_detached(self, url, where, **more):
        answers = [self.after_a_timeout(url, **more) for _ in range(3)]
        expect([(answer["status"], answer["runs"]) for answer in answers] == [(201, 1)] * 3, f"{where} must be detached: {answers}")
        self.report(where, "3 clients that time out get 201, ran 1")

    def check_the_table(self):
        large = self.after_a_timeout(body=json.dumps({"note": "x" * 100_000}))
        expect((large["status"], large["runs"]) == (201, 1), f"a client that timed out: {large}")
        self.check_failed_payment("with the guide's values")
        with self.load("clients that time out get one execution", [{"delay": 1.5, "leaves": True}]):
            pass

    def check_inline(self, url, where, **more):
        answer = self.after_a_timeout(url, **more)
        expect((answer["status"], answer["runs"]) == (424, 1), f"{where} must run inline: {answer}")
        self.report(where, "inline, ran 1")

    def check_denied(self, url, **more):
        answer = self.send(url=url, **more)
        expect((answer["status"], answer["runs"]) == (403, 0), f"a port that denies the path: {answer}")
        self.report("a second port that denies the path", "403, ran 0")

    def check_routes(self):
        """What the route of a gateway adds."""
        answer = self.after_a_timeout(headers={"origin": "https://shop.example.com", "x-route": "forged"})
        expect(answer["headers"].get("access-control-allow-origin") == "https://shop.example.com", f"CORS: {answer}")
        seen = json.loads(answer["body"])["headers"]
        expect(seen["x-route"] == "payments" and "x-idempotency-execution-route" not in seen, f"the route's header: {answer}")
        self.report("CORS and the route's header", "kept")

    def check_grpc(self, url, host=None):
        def call(key, **more):
            return self.ask("call", url=f"{url}/payments.v1.Payments/Pay", host=host or self.host, key=key, **more)

        until("the proxies protect calls", lambda: all(call(MALFORMED_KEY, delay=0)["status"] == "3" for _ in range(8)))
        until("a call passes", lambda: all(call(str(uuid.uuid4()), delay=0)["status"] == "0" for _ in range(8)))
        for _ in range(5):
            key = str(uuid.uuid4())
            answers = [call(key, delay=2, timeout=timeout) for timeout in (1, 10, 10)]
            expect([it["status"] for it in answers] == [None, "0", "0"] and answers[2]["runs"] == 1, f"gRPC: {answers}")
            expect(answers[1]["body"] and answers[1]["body"] == answers[2]["body"], f"gRPC: {answers}")
        self.report("gRPC, clients that time out", "5 x OK, ran 1")

    def check_store(self):
        with self.load("a change of a setting, which rolls out the store"):
            self.run(self.upgrade("--set filter.defaults.record_ttl=25h"))
            self.settle(STORE)
        pod = self.run("kubectl get pods -l app.kubernetes.io/component=store -o name").split()[0]
        with self.load("payments run once while a store pod is cut off", QUICK, after=50):
            self.run(f"kubectl debug {pod} --profile netadmin --image {self.settings.variables['NODE_IMAGE']} -- ip link set eth0 down")
            self.run(f"kubectl wait --for condition=Ready=false --timeout 1m {pod}")
        self.run(f"kubectl delete {pod} --grace-period 1; kubectl rollout status {STORE}")

    def check_on_call(self):
        self.run(f"{self.upgrade(WITH_ORDER)}; helm test idempotency")
        request = {"path": "/payments?status=500", "key": str(uuid.uuid4()), "body": '{"order_id": "ORD-42"}'}
        expect([self.send(**request)["status"] for _ in range(2)] == [500, 424], "the failed payment gave no 424")
        find, resolve, console = (self.guide(name, "operate/resolve.md") for name in ["find", "resolve", "console"])
        expect(self.run(find.replace("ORD-42", request["key"])).split()[0] == self.run(find).split()[0], "the key and the order name other records")
        listed = self.run(self.guide("list", CHART_PAGE).replace("POD", STORE))
        expect("ORD-42" in listed, f"the list lacks the order: {listed}")
        self.check_console(console)
        self.run(find + resolve)
        answer = self.send(**request)
        expect((answer["status"], answer["body"], answer["runs"]) == (201, '{"id": "pay-1"}', 1), f"after resolve: {answer}")
        self.report("a 424 is found and resolved", "found by key, by order, in the list and in the console; resolved; ran 1")

    def check_console(self, script):
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = str(free.getsockname()[1])
        log = self.shell.folder / "console.log"
        with log.open("w") as output:
            options = {"cwd": self.shell.folder, "env": self.shell.env, "stdin": subprocess.PIPE, "stdout": output, "stderr": output}
            terminal = subprocess.Popen(["bash", "-c", script.replace("9100", port)], start_new_session=True, **options)
        try:
            address = until("the console is there", lambda: "Forwarding" in log.read_text() and re.search(r"http://127\S+", log.read_text()))[0]
            browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
            overview = browser.open(address, timeout=30).url
            until("the console shows the order", lambda: "ORD-42" in browser.open(overview, timeout=30).read().decode())
        finally:
            os.killpg(terminal.pid, signal.SIGTERM)
            terminal.wait()

    def check_module_change(self, flags=""):
        with self.load("a change of the module", also=CUT_OFF, after=75):
            self.run(self.upgrade(f"--set module.url= --set module.digest={self.settings.other_module} {flags}"))

    def check_uninstall(self):
        self.run("helm uninstall idempotency --wait")
        self.await_filter(is_there=False)
        until("requests pass", self.ten_requests_pass)
        self.report("requests pass after an uninstall", "10 of 10 pass")

    def ten_requests_pass(self):
        statuses = [self.send()["status"] for _ in range(10)]
        # A connection from before keeps the filter while it drains, and gets 503 without the store.
        expect(set(statuses) <= {201, 503}, f"after the uninstall: {statuses}")
        return statuses == [201] * 10

    def released_values(self, name, page=None):
        return self.guide(name, page, RELEASED).replace("mode: shadow", "mode: enforce")

    def check_update(self, values, upgrade, roll_back_module, settle=lambda: None):
        """Installs 0.12.0 with its `values`, calls `upgrade`, and rolls back the module and then the store. No payment may be lost."""
        self.shell.write("values.yaml", values)
        # A release of 0.12.0 has none.
        self.run("kubectl delete configmap idempotency-enforced")
        released = f"--set registry={self.settings.registry}/released"
        self.run(f"helm install idempotency {self.settings.released_chart} -f values.yaml {released} --set enabled=false --wait")
        settle()
        self.run(self.upgrade(released, self.settings.released_chart))
        self.await_filter()
        key = str(uuid.uuid4())
        first = self.send(key=key)

        def still_replays():
            answer = self.send(key=key)
            expect((answer["status"], answer["body"], answer["runs"]) == (201, first["body"], 1), f"a record of 0.12.0: {answer}")
            answer = self.after_a_timeout()
            expect((answer["status"], answer["runs"]) == (201, 1), f"a client that timed out: {answer}")

        with self.load("an upgrade from 0.12.0", WITH_SLOW, after=50):
            upgrade()
            settle()
        self.run("helm test idempotency --logs")
        still_replays()
        with self.load("a rollback to 0.12.0", WITH_SLOW, after=50):
            roll_back_module()
            self.run("helm rollback idempotency 2 --wait")
            settle()
        still_replays()
