"""The cases in which the service's pods are replaced or killed, with the guides' steps for them."""

import contextlib
import json
import uuid

from idle_connections import IdleConnections
from namespace import CHART_PAGE, NEVER_RAN, PAID, QUICK
from shell import ROOT, expect, until

SERVICE = "deployment/payments"
SETTLE = "deployment/idempotency-settle"
ROLLOUTS = 3
# Enough for a payment to meet a pod in the moment before the proxies know that it is leaving.
ROLLOUT_RATE = 20
# These still run when the pod's sleep ends.
WITH_SLOW = [*QUICK * 9, {"delay": 8}]
SETTLED_AS_PAID = "201 by settle, ran 1"
SETTLED_AS_CANCELLED = "410 by settle, ran 0"
RESOLVED = '"done":"resolved"'
REFUSED_PAYMENTS = 10
TO_CLOSED_PORT = {"x-port": "closed"}
CLOSED_ROUTE = {
    "name": "closed",
    "match": [{"headers": {"x-port": {"exact": "closed"}}}],
    "route": [{"destination": {"host": "payments", "port": {"number": 8084}}}],
}


class Restarts(IdleConnections):
    def check_restarts(self):
        """Afterwards the service and the release are as before."""
        with_sidecar = self.control_plane == "istio"
        revision = self.run(rf"kubectl get {SERVICE} -o 'jsonpath={{.metadata.annotations.deployment\.kubernetes\.io/revision}}'")
        self.run(self.guide("settle-secret", CHART_PAGE))
        self.start_ordinary_service(with_sidecar)

        # Whether a payment meets the moment is chance, so this only shows what the guide's step is for.
        self.roll_out_service("without the guide's patch", 1, also=[NEVER_RAN])
        self.run(self.guide("service", "operate/restart.md"))
        self.settle(SERVICE)

        if with_sidecar:
            self.check_refused_connections()
        with self.idle_timeout():
            self.roll_out_service("with the guide's patch", ROLLOUTS)
            self.rehearse_settle()
            self.check_killed_pod()

        self.run(self.upgrade())
        self.run(f"kubectl rollout undo {SERVICE} --to-revision {revision}")
        self.settle(SERVICE)

    def start_ordinary_service(self, with_sidecar):
        """The service of the other cases takes requests for a while after SIGTERM, and so needs no `preStop`."""
        container = {"name": "payments", "env": [{"name": "STOPS_AT_ONCE", "value": "true"}], "envFrom": [{"secretRef": {"name": "settle"}}]}
        template = {"metadata": {"labels": {"sidecar.istio.io/inject": str(with_sidecar).lower()}}, "spec": {"containers": [container]}}
        self.run(f"kubectl patch {SERVICE} --patch-file /dev/stdin", json.dumps({"spec": {"template": template}}))
        self.settle(SERVICE)

        for pod in self.pods_of(SERVICE):
            names = [container["name"] for container in pod["spec"]["containers"] + pod["spec"].get("initContainers", [])]
            expect(("istio-proxy" in names) == with_sidecar, f"the service's containers: {names}")
        until("payments pass", lambda: all(self.send()["status"] == 201 for _ in range(8)))

    def service_pods(self):
        return {pod["metadata"]["name"] for pod in self.pods_of(SERVICE)}

    @contextlib.contextmanager
    def single_replica(self):
        replicas = len(self.service_pods())
        self.scale_service(1)
        yield
        self.scale_service(replicas)

    def scale_service(self, replicas):
        self.run(f"kubectl scale {SERVICE} --replicas {replicas}")
        self.settle(SERVICE)

    def roll_out_service(self, how, times, also=()):
        with self.load(f"{times} x a rollout of the service {how}", WITH_SLOW, also, rate=ROLLOUT_RATE):
            for _ in range(times):
                old = self.service_pods()
                self.restart(SERVICE)
                expect(old and not old & self.service_pods(), f"the rollout has left some of {old}")

    def check_refused_connections(self):
        """A route leads to a port on which the service doesn't listen, so its sidecar is refused as after a crash."""
        patch = "kubectl patch virtualservice payments --type json --patch-file /dev/stdin"
        self.run(patch, json.dumps([{"op": "add", "path": "/spec/http/0", "value": CLOSED_ROUTE}]))
        until("the route applies", lambda: all(self.send(method="GET", headers=TO_CLOSED_PORT)["status"] == 503 for _ in range(8)))
        self.check_refused_payments("without the guide's EnvoyFilter", NEVER_RAN)

        shipped = (ROOT / "envoy/istio/sidecar-retries.yaml").read_text()
        self.shell.write("sidecar-retries.yaml", shipped.replace("namespace: default", f"namespace: {self.namespace}"))
        self.run(self.guide("sidecar-retries"))
        until("the sidecars have the patch", lambda: all(map(self.has_sidecar_patch, self.service_pods())))
        self.check_refused_payments("with the guide's EnvoyFilter", PAID)

        self.run(patch, json.dumps([{"op": "remove", "path": "/spec/http/0"}]))

    def has_sidecar_patch(self, pod):
        """The gateway's older connections keep the former route until they have drained."""
        admin = f"kubectl exec {pod} -c istio-proxy -- pilot-agent request GET"
        listeners = self.run(f"{admin} 'config_dump?resource=dynamic_listeners&mask=active_state'")
        return "reset-before-request" not in listeners and "total_filter_chains_draining: 0" in self.run(f"{admin} stats")

    def check_refused_payments(self, how, wanted):
        """Each payment is refused, and its retry reaches the service's open port."""
        ends = []
        for _ in range(REFUSED_PAYMENTS):
            key = str(uuid.uuid4())
            refused = self.send(key=key, headers=TO_CLOSED_PORT)
            expect(refused["status"] == 503 and "connection failure" in refused["body"], f"the connection was not refused: {refused}")
            ends.append("{status}, ran {runs}".format(**self.send(key=key)))

        expect(set(ends) == {wanted}, f"refused connections {how}: {ends}")
        self.report(f"the service's sidecar is refused, {how}", f"the retries: {len(ends)} x {wanted}")

    def upgrade_with_settle(self, port):
        values = self.guide("settle-values", CHART_PAGE).replace(":8080", f":{port}")
        labels = self.guide("settle-labels", CHART_PAGE).strip()
        self.shell.write("settle.yaml", f"{values}\nfilter:\n  defaults:\n    {labels}\n")
        self.run(self.upgrade("-f settle.yaml"))
        self.settle("deployment/idempotency-store")
        # A connection from before the upgrade would write records without the label `caller`.
        self.run("helm test idempotency --logs")
        self.settle(SETTLE)

    def settle_log(self):
        return self.run(self.guide("settle-log", CHART_PAGE))

    def rehearse_settle(self):
        """The first URL is wrong, which neither the upgrade nor `helm test` notices."""
        self.upgrade_with_settle(port=8081)
        payment = {"path": "/payments?delay=20", "key": str(uuid.uuid4())}
        started = self.send(timeout=2, **payment)
        expect((started["status"], started["runs"]) == (0, 1), f"the slow payment is not running: {started}")
        self.run(self.guide("settle-kill", CHART_PAGE))

        until("settle warns of the wrong URL", lambda: "has answered 403" in self.settle_log())
        expect(RESOLVED not in self.settle_log(), "settle has resolved a record with the wrong URL")
        until("the payment is blocked", lambda: self.send(**payment)["status"] == 424)

        self.upgrade_with_settle(port=8080)
        until("settle resolves the record", lambda: RESOLVED in self.settle_log())
        retry = self.send(**payment)
        expect((retry["status"], retry["runs"]) == (201, 1), f"the retry of the rehearsal: {retry}")
        self.report("the rehearsal of settle", "a wrong URL gives a warning and 424; with the right one, 201, ran 1")

    def check_killed_pod(self):
        audited_before = self.settle_log().count(RESOLVED)

        # These outlast the 2 seconds that the kubelet grants in any case.
        kinds = [{"delay": 6, "awaitsSettle": True}]
        with self.load("a pod of the service is killed, with settle", kinds, also=[SETTLED_AS_PAID, SETTLED_AS_CANCELLED], rate=10) as ends:
            self.ask("more", count=30)
            self.run(f"kubectl delete pod {min(self.service_pods())} --grace-period 1")
            self.settle(SERVICE)
        expect(SETTLED_AS_PAID in ends, f"the kill has blocked no running payment: {ends}")

        settled = sum(ends.values()) - ends[PAID]
        audited = self.settle_log().count(RESOLVED) - audited_before
        expect(audited == settled, f"settle has {audited} audit lines for {settled} payments")
