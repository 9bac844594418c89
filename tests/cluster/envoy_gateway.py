"""The cases under Envoy Gateway."""

import shlex
import uuid

from cases import RELEASED, WITH_GRPC, Cases
from shell import expect, until

SYSTEM = "envoy-gateway-system"
NAME = "idempotency-test"

POLICY = """
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: BackendTrafficPolicy
metadata: { name: payments }
spec:
  targetRefs: [ { group: gateway.networking.k8s.io, kind: HTTPRoute, name: payments } ]
"""
BY_ADDRESS = POLICY + "  loadBalancer: { type: ConsistentHash, consistentHash: { type: SourceIP } }"
RETRY = POLICY + "  retry: { numRetries: 2 }"
RETRY_WITH_TIMEOUT = POLICY + "  retry: { numRetries: 2, retryOn: { triggers: [ 5xx ] }, perRetry: { timeout: 1s } }"
LIMIT = POLICY + "  rateLimit: { local: { rules: [ { clientSelectors: [ { headers: [ { name: x-limited, value: 'yes' } ] } ], limit: { requests: 2, unit: Hour } } ] } }"


class EnvoyGateway(Cases):
    page = "deploy/envoy-gateway.md"

    def check(self):
        config = self.run(f"kubectl -n {SYSTEM} get configmap envoy-gateway-config -o yaml")
        expect("enableLua: true" in config, "gRPC needs Envoy Gateway with config.envoyGateway.extensionApis.enableLua=true")
        self.names |= {
            "default/eg": f"{self.namespace}/{NAME}",
            # The Gateway's pods and the token are in a namespace that the cluster's own Gateways share.
            r"\beg\b": NAME,
            r"(name:|generic) idempotency-store": rf"\1 {NAME}",
            r"routes: \[ payments": "routes: [ payments, denying",
        }
        self.apply("envoy-gateway.yaml")
        self.run(f"kubectl wait --for condition=Programmed --timeout 5m gateway {NAME}")
        address = self.run(f"kubectl get gateway {NAME} -o jsonpath={{.status.addresses[0].value}}")
        self.url = f"http://{address}"
        self.follow_guide()
        self.check_refusal(f"{self.namespace}/{NAME}/http", "--set routeTable=wrong")
        self.check_refusal(f"BackendTrafficPolicy {self.namespace}/payments", manifests=BY_ADDRESS)
        self.check_first_install_refuses(f"route-retries@BackendTrafficPolicy/{self.namespace}/payments", RETRY)
        self.check_the_table()
        self.check_routes()
        self.check_later_retries()
        self.check_rate_limit()
        self.check_changed_route()
        self.check_denied(f"{self.url}:81")
        self.check_inline(f"https://{address}", "HTTPS, another table")
        self.check_on_call()
        with self.without_registry(), self.load("a rollout of the proxies without the registry loses no result"):
            self.restart(self.proxies(), SYSTEM)
        with self.load("a rollout of the service and of the controller"):
            self.restart("deployment/payments")
            self.restart("deployment/envoy-gateway", SYSTEM)
        self.check_outage()
        self.check_store()
        self.check_module_change()
        self.run(self.upgrade(f"{WITH_GRPC} --set 'grpcRoutes={{payments}}' --set envoyGateway.lua=true"))
        self.check_grpc(self.url, "grpc.example.com")
        self.check_uninstall()
        old_module = f"--set module.repository=released/envoy-idempotency --set module.digest={self.settings.released_module}"
        self.check_update(self.guide("values", commit=RELEASED) + self.registry_values(), [old_module, ""], lambda: self.settle(self.proxies(), SYSTEM))

    def delete(self):
        super().delete()
        self.run(f"kubectl -n {SYSTEM} delete secret {NAME}")

    def proxies(self):
        return self.run(f"kubectl -n {SYSTEM} get deployments -l gateway.envoyproxy.io/owning-gateway-name={NAME} -o name").strip()

    def registry_values(self):
        return "module: { caSecret: registry }\n" if self.settings.registry_ca else ""

    def follow_guide(self):
        if self.settings.registry_ca:
            self.run(f"kubectl create secret generic registry --from-file=ca.crt={shlex.quote(self.settings.registry_ca)}")
        self.shell.write("values.yaml", self.guide("values") + self.registry_values())

        # The install replaces the Gateway's pods, and with them all connections. Only its last command enables the filter.
        *install, enable = self.guide("install").splitlines(keepends=True)
        printed = self.run(self.guide("secrets") + "".join(install))
        with self.older_connections():
            printed += self.run(enable + self.guide("policies") + self.guide("test"))
        expect("WARNING" not in printed and "Overridden" not in printed, printed)
        self.report("the guide protects the service", "helm test passes at the first try")

    def check_later_retries(self):
        self.shell.apply(RETRY)
        self.check_later_retry("a policy with numRetries is added", has_try_timeout=False)
        self.shell.apply(RETRY_WITH_TIMEOUT)
        self.check_later_retry("a policy with a timeout for each try is added", has_try_timeout=True)

        self.run("kubectl delete -f -", RETRY)
        until("the route no longer retries", lambda: all(self.send("/uncovered?status=503")["runs"] == 1 for _ in range(8)))

    def check_rate_limit(self):
        def statuses(count):
            answers = [self.send(headers={"x-limited": "yes"}) for _ in range(count)]
            expect(all(it["runs"] == (it["status"] == 201) for it in answers), f"the rate limit: {answers}")
            return [it["status"] for it in answers]

        self.shell.apply(LIMIT)
        until("the limit is used up", lambda: statuses(12) == [429] * 12)
        self.report("a rate limit", "12 of 12 get 429, ran 0")
        self.run("kubectl delete -f -", LIMIT)
        until("the limit is gone", lambda: statuses(8) == [201] * 8)

    def check_changed_route(self):
        """Authentication sets a header that leads to another route."""
        self.apply("late-header.yaml")
        until("the policy applies", lambda: all(self.send(method="GET")["status"] == 401 for _ in range(8)))
        request = {"key": uuid.uuid4().hex, "headers": {"x-api-key": "of-gold"}}
        answers = [self.send(**request) for _ in range(2)]
        expect([(it["status"], it["runs"]) for it in answers] == [(403, 0)] * 2, f"a changed route: {answers}")
        self.report("a header of authentication leads to another route", "403, ran 0")
        self.run("kubectl delete securitypolicy,httproute,secret gold")
        until("the policy is gone", lambda: all(self.send()["status"] == 201 for _ in range(8)))

    def check_outage(self):
        """A controller without the registry fails the routes. This shows that nothing runs, that the guide's alert fires, and that its command heals."""
        key = uuid.uuid4().hex
        with self.without_registry():
            self.restart("deployment/envoy-gateway", SYSTEM)
            until("the routes fail", lambda: all(self.send(method="GET")["status"] == 500 for _ in range(8)), 300)
            answer = self.send(key=key)
            expect((answer["status"], answer["runs"]) == (500, 0), f"without the registry: {answer}")
            metrics = self.run(f"kubectl get --raw /api/v1/namespaces/{SYSTEM}/services/envoy-gateway:19001/proxy/metrics")
            expect(any(line.startswith("wasm_remote_fetch_total") and 'status="failure"' in line for line in metrics.splitlines()), "no alert without the registry")
        self.run(self.guide("heal"))
        self.await_filter()
        answer = self.send(key=key)
        expect((answer["status"], answer["runs"]) == (201, 1), f"after the guide's command: {answer}")
        self.report("nothing runs while the controller lacks the registry", "500, ran 0; the alert fires; after the guide's command 201, ran 1")
