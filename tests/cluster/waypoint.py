"""The cases of a waypoint in Istio's ambient mode."""

import json
import re
import uuid

from cases import CUT_OFF, WITH_GRPC
from istio import WAYPOINT_PAGE, Istio
from namespace import MALFORMED_KEY, QUICK, SIDECAR_PAGE
from restarts import SERVICE
from shell import expect, until

GATEWAY = "gateways.gateway.networking.k8s.io/waypoint"
USE_WAYPOINT = "kubectl label service payments istio.io/use-waypoint=waypoint"
LATER_PLUGIN = """
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: { name: audit }
spec:
  targetRefs: [ { group: "", kind: Service, name: payments } ]
  url: file:///module/audit.wasm
  failStrategy: FAIL_OPEN
"""
OTHER_SERVICE = """
apiVersion: v1
kind: Service
metadata: { name: old-payments, labels: { istio.io/use-waypoint: waypoint } }
spec: { selector: { app: payments }, ports: [ { name: http, port: 8080 } ] }
"""
STICKY = """
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: sticky }
spec: { host: payments, trafficPolicy: { loadBalancer: { consistentHash: { httpHeaderName: x-account-id } } } }
"""
REVOKED = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: revoked }
spec:
  targetRefs: [ { group: "", kind: Service, name: payments } ]
  action: DENY
  rules: [ { from: [ { source: { principals: [ "*/sa/client" ] } } ], to: [ { operation: { paths: [ "/payments*" ] } } ] } ]
"""
HTTP_ROUTE = """
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: payments }
spec:
  parentRefs: [ { group: "", kind: Service, name: payments, port: 8080 } ]
  rules:
  - backendRefs: [ { name: payments, port: 8080 } ]
    filters: [ { type: RequestHeaderModifier, requestHeaderModifier: { set: [ { name: x-route, value: payments } ] } } ]
"""
# The route has the name of the one that Istio gives a Service without routes.
RETRYING = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: retrying }
spec:
  hosts: [ payments ]
  http:
  - name: default
    route: [ { destination: { host: payments } } ]
    headers: { request: { set: { x-route: payments } } }
    retries: { attempts: 2, retryOn: 5xx }
"""


class Waypoint(Istio):
    proxies = "deployment/waypoint"
    host = "payments"
    page = WAYPOINT_PAGE
    secret_page = SIDECAR_PAGE

    def prepare(self):
        self.url = "http://payments:8080"
        self.apply("waypoint.yaml")
        self.run(f"""
            kubectl label namespace {self.namespace} istio.io/dataplane-mode=ambient
            kubectl wait --for condition=Programmed --timeout 5m {GATEWAY}
            {USE_WAYPOINT}""")
        self.settle(self.proxies)
        self.run(self.guide("only-waypoint") + self.guide("service", "operate/restart.md"))
        self.settle(SERVICE)

    def check(self):
        self.check_without_filter()
        self.check_other_service()
        self.check_ways_around()
        self.check_refusal(f"DestinationRule {self.namespace}/sticky", manifests=STICKY)
        self.check_the_table()
        self.check_headers()
        self.check_denied("http://payments:8081", headers={"x-idempotency-inbound-cluster": self.cluster(8080)})
        self.check_authorization()
        self.check_closed_port()
        self.check_on_call()
        self.check_later_routes()
        self.check_new_gateway()
        self.check_rollout()
        with self.load("a rollout of the service"):
            self.restart("deployment/payments")
        self.check_only_pod_is_replaced()
        self.check_crashed_pod()
        self.check_store()
        self.run(self.upgrade(WITH_GRPC))
        self.check_grpc("http://payments:8082")
        self.check_refusal(f"WasmPlugin {self.namespace}/audit", manifests=LATER_PLUGIN)
        self.check_inline_values(self.applied(RETRYING))
        self.remove()
        self.check_update_with_old_pods("waypoint-values")

    def cluster(self, port):
        return f"inbound-vip|{port}|http|payments.{self.namespace}.svc.cluster.local"

    def check_other_service(self):
        """The pods admit only the waypoint, so an answer has passed it."""
        request = {"url": "http://old-payments:8080", "host": "old-payments"}
        self.shell.apply(OTHER_SERVICE)
        until("the waypoint has the Service", lambda: self.send(method="GET", **request)["status"] == 200)
        answer = self.send(key=MALFORMED_KEY, **request)
        self.run("kubectl delete -f -", OTHER_SERVICE)

        expect(answer["status"] == 201, f"another Service of the waypoint: {answer}")
        self.report("another Service of the waypoint", "has neither the filter nor the backstop")

    def check_ways_around(self):
        """The wait can't see connections that don't pass the waypoint. The guide's restart ends them."""
        self.run("kubectl delete authorizationpolicy only-waypoint; kubectl label service payments istio.io/use-waypoint-")
        self.await_filter(is_there=False)
        with self.older_connections("connections from before the label"):
            self.run(USE_WAYPOINT)
            self.run(self.guide("only-waypoint"))
            self.restart(SERVICE)
            self.run("helm test idempotency")

        address = self.run("kubectl get pods -l app=payments -o jsonpath={.items[0].status.podIP}")
        answer = self.send(url=f"http://{address}:8080")
        expect((answer["status"], answer["runs"]) == (0, 0), f"a request to a pod's address: {answer}")
        self.report("a request to a pod's address", "refused, ran 0")

    def check_new_gateway(self):
        key = str(uuid.uuid4())
        expect(self.send(key=key)["status"] == 201, "the payment failed")

        gateway = json.loads(self.run(f"kubectl get {GATEWAY} -o json"))
        selector = self.selector_of(self.proxies)
        # With --cascade=foreground, the Gateway would stay for a while, and istiod would create its Deployment again.
        self.run(f"kubectl delete {GATEWAY}")
        until("the waypoint is gone", lambda: not self.run(f"kubectl get deployments,pods -l {selector} -o name"), 180)

        self.shell.apply(json.dumps({**gateway, "metadata": {"name": "waypoint"}, "status": {}}))
        self.run(f"kubectl wait --for create --timeout 1m {self.proxies}")
        self.settle(self.proxies)
        self.await_filter()

        answer = self.send(key=key)
        expect((answer["status"], answer["runs"]) == (201, 1), f"a retry through the new waypoint: {answer}")
        self.report("the Gateway is deleted and applied again", "its pod has the module; the retry is replayed, ran 1")

    def check_only_pod_is_replaced(self):
        """Unlike a rollout, this leaves the Service without a ready pod. The example's `wait_for_service` bridges that time."""
        with self.single_replica(), self.load("the service's only pod is replaced, and no client retries", QUICK, patience=0):
            [pod] = self.service_pods()
            self.run(f"kubectl delete pod {pod}")
            self.settle(SERVICE)

    def check_crashed_pod(self):
        """Through the tunnel, a refused connection looks like a broken one, so payments that never ran may be blocked too."""
        pod = min(self.service_pods())
        with self.load("a pod of the service crashes beside a healthy one", QUICK, also=CUT_OFF):
            # The container may end before `kill` does.
            self.shell.attempt(f"kubectl exec {pod} -- kill -USR2 1")
            self.run(f"""
                kubectl wait --for 'jsonpath={{.status.containerStatuses[0].restartCount}}=1' --timeout 1m pod/{pod}
                kubectl wait --for condition=Ready --timeout 2m pod/{pod}""")

    def check_headers(self):
        forged = {"x-idempotency-inbound-cluster": self.cluster(8081)}
        detached = json.loads(self.after_a_timeout(headers=forged)["body"])
        plain = json.loads(self.send("/uncovered", headers=forged)["body"])
        expect(set(detached["headers"]) == set(plain["headers"]), f"the headers: {detached} and {plain}")
        expect(not [name for name in plain["headers"] if name.startswith("x-idempotency")], f"the headers: {plain}")
        expect(detached["peer"] == plain["peer"], f"the peer: {detached} and {plain}")
        self.report("the headers and the peer", "as without the filter")

        answer = self.send("/payments?status=503", headers={"x-envoy-retry-on": "5xx", "x-envoy-max-retries": "2"})
        expect((answer["status"], answer["runs"]) == (503, 1), f"a client that asks for retries: {answer}")
        self.report("a client that asks for retries", "503, ran 1")

    def check_authorization(self):
        key = str(uuid.uuid4())
        expect(self.send(key=key)["status"] == 201, "the payment failed")
        self.shell.apply(REVOKED)
        until("the policy applies", lambda: self.send(method="GET")["status"] == 403)
        answers = [self.send(), self.send(key=key)]
        expect([(it["status"], it["runs"]) for it in answers] == [(403, 0), (403, 1)], f"a revoked caller: {answers}")
        self.report("an AuthorizationPolicy", "403 for a new payment, ran 0; 403 for a replay")

        self.run("kubectl delete -f -", REVOKED)
        until("the policy is gone", lambda: self.send(method="GET")["status"] == 200)

    def check_closed_port(self):
        """The waypoint sends a request into its tunnel before it learns that the pod refuses the connection."""
        key = str(uuid.uuid4())
        answers = [self.send(url="http://payments:8084", key=key) for _ in range(2)]
        expect([(it["status"], it["runs"]) for it in answers] == [(503, 0), (424, 0)], f"a service that is down: {answers}")
        self.report("a service that is down", "503, and the key is blocked")

    def await_route(self, is_there=True):
        until("the route has changed", lambda: ("x-route" in self.send(method="GET")["body"]) == is_there)

    def check_route(self, case):
        seen = json.loads(self.send()["body"])["headers"]
        own = [name for name in seen if name.startswith("x-idempotency")]
        expect(seen.get("x-route") == "payments" and not own, f"{case}: {seen}")
        self.check_inline(self.url, case)

    def inline_count(self):
        [pod] = self.pods_of(self.proxies)
        return sum(map(int, re.findall(r"(?m)^idempotency_detached_inline(?:\{.*\})? (\d+)$", self.metrics_of(pod))))

    def check_later_routes(self):
        with self.load("an HTTPRoute is added", QUICK):
            self.shell.apply(HTTP_ROUTE)
            self.await_route()
        inline_before = self.inline_count()
        self.check_route("a Service with an HTTPRoute")
        until("idempotency_detached_inline rises", lambda: self.inline_count() > inline_before, 30)
        self.report("the metric of the alert IdempotencyRunsInline", "rises")
        self.run("kubectl delete -f -", HTTP_ROUTE)
        self.await_route(is_there=False)

        self.shell.apply(RETRYING)
        self.await_route()
        self.check_route("a Service with a VirtualService")
        self.check_later_retry("the Service gets a route with retryOn: 5xx", has_try_timeout=False)
        self.run('helm template idempotency "$CHART" -f values.yaml --dry-run=server')
        self.check_losses()
        self.shell.apply(RETRYING.replace("retryOn: 5xx", "retryOn: 5xx, perTryTimeout: 1s"))
        self.check_later_retry("the route gets a timeout for each try", has_try_timeout=True)
        self.run("kubectl delete -f -", RETRYING)
        self.await_route(is_there=False)

        answer = self.after_a_timeout()
        expect((answer["status"], answer["runs"]) == (201, 1), f"without routes again: {answer}")
        self.report("without routes again", "detached, ran 1")
