"""The cases in which Envoy Gateway takes the filter out of a listener. Its routes return before the filter does."""

import contextlib
import json
import uuid

from cases import Cases
from losses import AT_MOST_ONCE, KEPT_CONNECTIONS
from namespace import CHART_PAGE
from shell import expect, until

SYSTEM = "envoy-gateway-system"
CONTROLLER = "deployment/envoy-gateway"


class Recoveries(Cases):
    def check_recoveries(self):
        with self.outage("an upgrade before the image is pushed, and a rollback"):
            self.upgrade_without_image()
            with self.idle_connections():
                self.run("helm rollback idempotency")

        with self.outage("an upgrade before the image is pushed, the push, and the guide's restart"):
            repository = self.upgrade_without_image()
            registry = f"docker://{self.settings.registry}"
            self.run(f"skopeo copy --preserve-digests {registry}/envoy-idempotency:other {registry}/{repository}:other")
            self.run(self.guide("heal", CHART_PAGE))
        self.run(self.upgrade())

        with self.outage("the controller restarts without the registry, and then as the guide says"):
            with self.without_registry():
                self.restart(CONTROLLER, SYSTEM)
                self.await_failed_routes()
                self.check_alert()
                key = str(uuid.uuid4())
                refused = self.send(key=key)
                expect((refused["status"], refused["runs"]) == (503, 0), f"without the registry: {refused}")
            self.run(self.guide("heal", CHART_PAGE))

        self.await_filter()
        retried = self.send(key=key)
        expect((retried["status"], retried["runs"]) == (201, 1), f"the refused key, after the guide's command: {retried}")

        with self.outage("a listener's routes are deleted, and applied again"):
            self.run(f"kubectl delete httproute,grpcroute --all; kubectl -n {self.team} delete httproute --all")
            self.await_refusal(404)
            with self.idle_connections():
                self.apply("envoy-gateway.yaml")

    @contextlib.contextmanager
    def idle_connections(self):
        """Connections from during the outage have no filter for one more request. Envoy closes those of a refused POST, hence GET."""
        self.ask("hold", url=f"{self.url}/payments", host=self.host, count=KEPT_CONNECTIONS, method="GET")
        yield
        self.await_payments()

        paid = self.ask("payOnHeld")
        repeated = [end for end in paid["ends"] if not end.endswith(AT_MOST_ONCE)]
        self.report("idle connections", f"{len(repeated)} of {KEPT_CONNECTIONS} ran twice; the client still had {paid['open']} open")
        expect(not repeated and paid["open"], f"idle connections: {paid}")

    def upgrade_without_image(self):
        """Returns the repository that lacks the module."""
        repository = f"envoy-idempotency-{uuid.uuid4().hex}"
        self.run(self.upgrade(f"--set module.repository={repository},module.digest=,module.tag=other"))
        self.await_failed_routes()
        return repository

    def await_failed_routes(self):
        until("the routes fail", lambda: all(self.send(method="GET")["status"] == 500 for _ in range(4)), 300)
        self.await_refusal(503)

    def check_alert(self):
        metrics = self.run(f"kubectl get --raw /api/v1/namespaces/{SYSTEM}/services/envoy-gateway:19001/proxy/metrics")
        fetches = [line for line in metrics.splitlines() if line.startswith("wasm_remote_fetch_total")]
        expect(any('status="failure"' in line for line in fetches), "no alert without the registry")

    def controller_settings(self):
        return json.loads(self.run(f"kubectl -n {SYSTEM} get configmap envoy-gateway-config -o json"))["data"]["envoy-gateway.yaml"]

    def configure_controller(self, settings):
        patch = json.dumps({"data": {"envoy-gateway.yaml": settings}})
        self.run(f"kubectl -n {SYSTEM} patch configmap envoy-gateway-config --field-manager helm --patch-file /dev/stdin", patch)
        self.restart(CONTROLLER, SYSTEM)

    @contextlib.contextmanager
    def controller_with(self, settings):
        usual = self.controller_settings()
        try:
            self.configure_controller(settings)
            yield
        finally:
            self.configure_controller(usual)
