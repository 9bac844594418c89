"""The cases under Istio: in sidecars, on a gateway, and on a Gateway of the Gateway API."""

import contextlib
import json
import re
import uuid

from cases import STORE, WITH_GRPC
from namespace import CHART_PAGE, NOT_PORTABLE, QUICK, SIDECAR_PAGE
from shadow import FROM_SHADOW_MODE
from shell import ROOT, expect, until
from stale import Stale

WAYPOINT_PAGE = "deploy/istio-waypoint.md"
SHORT_TRIES = '[ { "op": "replace", "path": "/spec/http/0/retries/perTryTimeout", "value": "1s" } ]'
COPIED_STATUSES = "--set-json filter.defaults.release_statuses=[401,407,408,421,425,429,501,503]"
LATER_FILTER = """
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: { name: audit }
spec:
  configPatches:
  - applyTo: HTTP_FILTER
    match:
      listener:
        portNumber: 1
        filterChain: { filter: { name: envoy.filters.network.http_connection_manager, subFilter: { name: envoy.filters.http.router } } }
    patch: { operation: INSERT_BEFORE, value: { name: audit } }
"""
# What `defaultInboundHttpRetryPolicy` does from Istio 1.32 on.
INBOUND_RETRIES = """
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: { name: inbound-retries }
spec:
  workloadSelector: { labels: { app: payments } }
  configPatches:
  - applyTo: HTTP_ROUTE
    match: { context: SIDECAR_INBOUND }
    patch: { operation: MERGE, value: { route: { retry_policy: { retry_on: 5xx, num_retries: 2 } } } }
"""
ROUTE_RETRIES = '[ { "op": "add", "path": "/spec/rules/0/retry", "value": { "attempts": 2, "codes": [ 500, 503 ] } } ]'
NO_ROUTE_RETRIES = '[ { "op": "remove", "path": "/spec/rules/0/retry" } ]'
UNDECLARED_PORT = """
apiVersion: v1
kind: Service
metadata: { name: undeclared }
spec: { selector: { app: payments }, ports: [ { port: 8083 } ] }
"""
BY_CLAIM = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: admins }
spec:
  hosts: [ payments.example.com ]
  gateways: [ ingress ]
  http:
  - match: [ { uri: { prefix: /payments }, headers: { "@request.auth.claims.group": { exact: admin } } } ]
    route: [ { destination: { host: payments, port: { number: 8081 } } } ]
"""
RETRYING = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: retrying }
spec:
  hosts: [ payments.example.com ]
  gateways: [ ingress ]
  http:
  - match: [ { uri: { prefix: /payments/v2 } } ]
    route: [ { destination: { host: payments, port: { number: 8080 } } } ]
    retries: { attempts: 3, retryOn: 5xx, perTryTimeout: 1s }
"""
SECOND_TEAM = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: orders }
spec:
  selector: { istio: idempotency-test }
  servers:
  - { hosts: [ orders.example.com ], port: { name: https, number: 443, protocol: HTTPS }, tls: { mode: SIMPLE, credentialName: payments } }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: orders }
spec:
  hosts: [ orders.example.com ]
  gateways: [ orders ]
  http:
  - route: [ { destination: { host: payments, port: { number: 8080 } } } ]
    retries: { attempts: 2, retryOn: 5xx }
"""
TELEMETRY = """
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: tracing }
spec:
  tracing: [ { providers: [ { name: idempotency-test } ], randomSamplingPercentage: 100 } ]
"""


class Istio(Stale):
    page = SIDECAR_PAGE
    control_plane = "istio"
    metrics_port = 15090
    idle_policy = "destinationrule payments"
    idle_timeout_path = "/spec/trafficPolicy"
    # Other pages than the target's own guide, for its Secret and its patch.
    secret_page = None
    patch_page = None

    def prepare(self):
        """Creates what the guide takes for granted, and takes its steps that have no part in the others."""

    def follow_guide(self):
        self.prepare()
        self.run(self.guide("push", SIDECAR_PAGE).replace("make images\n", ""))
        self.run(self.guide("init"))
        self.run(self.guide("secret", self.secret_page))

        notes = self.run('helm install idempotency "$CHART" -f values.yaml --set module.url= --dry-run=server')
        expect(self.has_sidecars or "drains for only 5 seconds" in notes, "the install doesn't warn of Istio's default drain")
        # A node may have an earlier build under the same tag.
        self.patch_pods(f"{self.settings.registry}/envoy-idempotency-command@{self.settings.command}")

        with self.older_connections(), self.load("the guide's install", QUICK, also=FROM_SHADOW_MODE):
            printed = self.run(self.guide("install", SIDECAR_PAGE))
        self.check_printed(printed)
        self.check_detached(self.url, "the guide's values")

        self.edit_values("\n  defaults:\n", "\n  defaults:\n    mode: shadow\n")
        self.check_from_shadow_mode(self.run(self.upgrade()), self.proxies, self.namespace)
        self.check_stale_proxy()

    def patch_pods(self, image):
        patch = (self.shell.folder / "pods.yaml").read_text()
        self.shell.write("pods.yaml", re.sub(r"image: \S+", f"image: {image}", patch))
        self.run(self.guide("patch", self.patch_page))
        until("the pods have the patch", lambda: image in self.run(f"kubectl get {self.proxies} -o json"))

    def check_without_filter(self):
        self.check_without_shadow_mode()
        self.check_backstop("WasmPlugin/idempotency")

    def remove(self):
        self.check_removal(f"kubectl rollout restart {self.proxies}; kubectl rollout status {self.proxies}")

    def check_update_with_old_pods(self, values):
        """The chart changes while the pods load the module of 0.12.0. `values` names a block of that release's guide."""
        settings = self.settings
        request = f"curl {self.url}/payments -k -H 'host: {self.host}' -H 'x-account-id: alice' --json {{}}"
        self.run(f'kubectl create secret generic redis --from-file=password; kubectl create secret generic test-request --from-literal=curl="{request}"')

        def replace_pods(repository, digest):
            self.patch_pods(f"{repository}/envoy-idempotency-command@{digest}")
            self.settle(self.proxies)

        def roll_back_module():
            replace_pods(f"{settings.registry}/released", settings.released_command)

        def upgrade():
            self.run(self.plain_upgrade())
            self.settle(STORE)
            replace_pods(settings.registry, settings.command)

        roll_back_module()
        # That manual names this file for pods with an init container.
        self.check_update(self.released_values(values, SIDECAR_PAGE).replace("plugin.wasm", "idempotency.wasm"), upgrade, roll_back_module)

    def check_log(self, answer):
        request_id = json.loads(answer["body"])["headers"]["x-request-id"]
        labels = self.selector_of(self.proxies)

        def lines():
            log = self.run(f"kubectl logs -l {labels} -c istio-proxy --tail 200")
            return [json.loads(line) for line in log.splitlines() if request_id in line and "idempotency_execute" in line]

        [line] = until("the execution is logged", lines)
        addresses = self.run("kubectl get pods -l app=payments -o jsonpath={..podIP}").split()
        expect(line["upstream_host"] in [f"{address}:8080" for address in addresses], f"the upstream host: {line}")
        self.report("the log of a detached payment", "has the upstream host")

    def check_rollout(self):
        with self.without_registry(), self.load("a rollout of the proxies without the registry loses no result"):
            self.restart(self.proxies)


class Sidecar(Istio):
    has_sidecars = True
    proxies = "deployment/payments"
    host = "payments"

    def prepare(self):
        self.url = "http://payments:8080"

    def check(self):
        self.check_without_filter()
        self.check_refusal(f"Service {self.namespace}/undeclared", manifests=UNDECLARED_PORT)
        self.check_refusal(f"EnvoyFilter {self.namespace}/audit", manifests=LATER_FILTER)
        self.check_failed_job("release_statuses that list 503 and 408", COPIED_STATUSES, "slow-release")
        self.check_the_table()
        self.check_identity()
        self.check_trace_and_log()
        self.check_denied("http://payments:8081", headers={"x-idempotency-inbound-cluster": "inbound|8080||"})
        self.check_closed_port()
        self.check_on_call()
        self.check_inbound_retries()
        self.check_retries()
        self.check_admission()
        self.check_rollout()
        self.check_store()
        self.run(self.upgrade(WITH_GRPC))
        self.check_grpc("http://payments:8082")
        self.check_module_change(WITH_GRPC)
        self.check_inline_values(self.applied(INBOUND_RETRIES))
        self.remove()
        self.check_update_with_old_pods("sidecar-values")

    def check_identity(self):
        forged = {"x-idempotency-inbound-address": "127.0.0.1:8081"}
        detached = json.loads(self.after_a_timeout(headers=forged)["body"])
        plain = json.loads(self.send(method="GET", headers=forged)["body"])
        for seen in detached, plain:
            expect("/sa/client" in seen["headers"]["x-forwarded-client-cert"].split("URI=")[-1], f"the caller: {seen}")
            expect(not [name for name in seen["headers"] if name.startswith("x-idempotency")], f"the headers: {seen}")
        expect(detached["peer"] == plain["peer"], f"the peer: {detached} and {plain}")
        self.report("the caller's certificate and address", "kept")

    def check_trace_and_log(self):
        self.run(self.upgrade("--set detachedLog=true"))
        until("the proxies log", lambda: self.send() and "idempotency_execute" in self.run("kubectl logs -l app=payments -c istio-proxy"))
        parent = f"00-{uuid.uuid4().hex}-00f067aa0ba902b7-01"
        answers = [self.after_a_timeout(headers={"traceparent": parent}) for _ in range(2)]
        expect(all(json.loads(answer["body"])["headers"]["traceparent"] == parent for answer in answers), f"the trace: {answers}")
        self.check_log(answers[-1])

    def check_closed_port(self):
        key = str(uuid.uuid4())
        answers = [self.send(url="http://payments:8084", key=key) for _ in range(2)]
        expect([(it["status"], it["runs"]) for it in answers] == [(503, 0)] * 2, f"a service that is down: {answers}")
        self.report("a service that is down", "503, and the key stays free")

    def check_inbound_retries(self):
        self.shell.apply(INBOUND_RETRIES)
        self.check_later_retry("the inbound route retries", has_try_timeout=False)
        self.check_inline_retry("a header that a callout can't carry", headers=NOT_PORTABLE)

        # The callers' sidecars retry too, so each try that misses the filter would be a payment.
        self.run(self.guide("retry", CHART_PAGE))
        self.check_losses()
        self.run(self.guide("no-retry", CHART_PAGE))
        self.run("kubectl delete -f -", INBOUND_RETRIES)
        self.await_sidecars()

    def check_retries(self):
        self.run(self.guide("retry", CHART_PAGE))
        until("the mesh retries", lambda: self.send("/payments?status=500")["status"] == 424)
        slow = self.send("/payments?delay=12")
        expect((slow["status"], slow["runs"]) == (201, 1), f"a payment that outlasts a try: {slow}")
        self.report("a payment that outlasts a try of the guide's retry", "201, ran 1")

        # With shorter tries, the mesh retries each payment of the load.
        self.run("kubectl patch virtualservice idempotency-retry --type json --patch-file /dev/stdin", SHORT_TRIES)
        until("the tries are short", lambda: self.send("/payments?delay=6")["status"] == 504)
        with self.load("a route that retries after 1 s gets one execution", [{"delay": 1.5}], after=90):
            pass
        with self.load("a route that retries in a rollout gets one execution", [{"delay": 1.5}]):
            self.restart(self.proxies)
        self.run(self.guide("no-retry", CHART_PAGE))
        until("the mesh no longer retries", lambda: self.send("/payments?status=500")["status"] == 500)

    def check_admission(self):
        policy = self.guide("admission", CHART_PAGE).replace("idempotency-module", self.namespace)
        probe = f"kubectl run probe --dry-run=server --labels app=payments --image {self.settings.variables['NODE_IMAGE']}"
        refusal = "must mount the idempotency module"
        self.run(policy)
        try:
            until("the policy applies", lambda: refusal in self.shell.attempt(probe).stderr)
            with self.load("a rollout of pods without the module stalls", QUICK):
                self.run(f"kubectl rollout undo {self.proxies} --to-revision 1")
                until("a pod is refused", lambda: refusal in self.run(f"kubectl get {self.proxies} -o jsonpath={{.status.conditions}}"))
            self.run(f"kubectl rollout undo {self.proxies}")
            self.settle(self.proxies)
        finally:
            self.run(f"kubectl delete validatingadmissionpolicybinding,validatingadmissionpolicy {self.namespace}")


class Gateway(Istio):
    page = "deploy/istio-gateway.md"
    proxies = "deployment/istio-ingressgateway"

    def prepare(self):
        self.url = "http://istio-ingressgateway"
        self.names |= {
            "istio-system": self.namespace,
            # Istio's Gateway selects pods in all namespaces, so the test's have a label of their own.
            "istio: ingressgateway": "istio: idempotency-test",
            # `settle` doesn't work with a credential as the scope.
            "--scope authorization": "--scope header:x-account-id --allow scope-forgeable",
            "authorization: Bearer alice": "x-account-id: alice",
        }
        self.apply("istio-gateway.yaml")
        self.settle(self.proxies)

    def check(self):
        # The other cases need a table that isn't listed.
        self.edit_values(r"routeTable: .*", "routeTable: [ http.8080 ]")
        self.run(self.upgrade())
        self.check_without_filter()
        self.check_refusal("http.8080", "--set routeTable=http.80")
        self.check_refusal(f"VirtualService {self.namespace}/admins", manifests=BY_CLAIM)
        self.check_first_install_refuses(f"route-retries@VirtualService/{self.namespace}/retrying", RETRYING)
        self.check_the_table()
        self.check_routes()
        self.check_later_retries()
        self.check_denied(f"{self.url}:81")
        self.check_tables()
        self.check_trace_and_log()
        self.check_on_call()
        self.check_rollout()
        with self.load("a rollout of the service and of istiod"):
            self.restart("deployment/payments")
            self.restart("deployment/istiod", "istio-system")
        self.check_restarts()
        self.check_store()
        self.run(self.upgrade(WITH_GRPC))
        self.check_grpc(self.url)
        with self.load("a change to a table that doesn't exist", QUICK, after=50):
            self.run(self.upgrade("--set routeTable=http.1 --set checkCluster=false"))
        self.check_inline(self.url, "a table that doesn't exist")
        self.run(self.upgrade())
        until("requests are detached again", lambda: all(self.after_a_timeout()["status"] == 201 for _ in range(3)))
        self.check_module_change()
        self.check_inline_values(self.retrying_route())
        self.remove()
        self.check_update_with_old_pods("values")

    def check_later_retries(self):
        self.set_retries(retryOn="5xx")
        self.check_later_retry("the route gets retryOn: 5xx", has_try_timeout=False)
        self.check_inline_retry("a header that a callout can't carry", headers=NOT_PORTABLE)
        self.check_inline_retry("HTTPS, a table that isn't listed", "https://istio-ingressgateway")
        self.check_losses()
        self.set_retries(retryOn="5xx", perTryTimeout="1s")
        self.check_later_retry("the route gets a timeout for each try", has_try_timeout=True)

        self.set_retries(retryOn="connect-failure,refused-stream")
        self.await_no_retries()

    @contextlib.contextmanager
    def retrying_route(self):
        self.set_retries(retryOn="5xx")
        yield
        self.set_retries(retryOn="connect-failure,refused-stream")

    def check_tables(self):
        """One release for HTTP and for two hosts with HTTPS, of which another team routes the second."""
        self.shell.apply(SECOND_TEAM)
        hosts = [self.host, "orders.example.com"]
        tables = ["http.8080", f"https.443.https.ingress.{self.namespace}", f"https.443.https.orders.{self.namespace}"]
        self.run(self.upgrade(f"--set-json 'routeTable={json.dumps(tables)}' --set-json 'hosts={json.dumps(hosts)}'"))
        self.run("helm test idempotency")
        secure = "https://istio-ingressgateway"
        until("the second host is detached", lambda: all(self.after_a_timeout(secure, host=hosts[1])["status"] == 201 for _ in range(2)))

        self.check_detached(self.url, "one release, HTTP")
        for host in hosts:
            self.check_detached(secure, f"one release, HTTPS for {host}", host=host)
        self.run("kubectl delete -f -", SECOND_TEAM)

    def check_trace_and_log(self):
        self.shell.apply(TELEMETRY)
        self.shell.write("observing.yaml", self.guide("observing", CHART_PAGE))
        self.run(self.upgrade("-f observing.yaml"))

        def trace_of(answer):
            return json.loads(answer["body"])["headers"].get("x-b3-traceid")

        until("the mesh's provider idempotency-test traces", lambda: all(trace_of(self.send()) for _ in range(8)))
        answer = self.after_a_timeout()
        expect((answer["status"], answer["runs"]) == (201, 1), f"a traced payment: {answer}")
        until("the gateway reports its span in that trace", lambda: any("/payments" in url for url in self.ask("urlsOfTrace", id=trace_of(answer))))
        self.report("the trace of a client that times out", "the service and the gateway share it")
        self.check_log(answer)

        inline = json.loads(self.send(headers=NOT_PORTABLE)["body"])["headers"]
        expect(not [name for name in inline if name.startswith("x-idempotency")], f"the headers of an inline payment: {inline}")
        self.run("kubectl delete -f -", TELEMETRY)

    def set_retries(self, **retries):
        patch = [{"op": "replace", "path": "/spec/http/2/retries", "value": {"attempts": 2, **retries}}]
        self.run("kubectl patch virtualservice payments --type json --patch-file /dev/stdin", json.dumps(patch))


class GatewayApi(Istio):
    page = Gateway.page
    patch_page = WAYPOINT_PAGE
    proxies = "deployment/shop-istio"
    database = "redis"

    def prepare(self):
        self.url = "https://shop-istio"
        # For the values of 0.12.0. Versions of Istio differ in this name.
        secure = f"https.443.default.shop~istio-autogenerated-k8s-gateway~https.{self.namespace}"
        self.names |= {
            "istio-system": self.namespace,
            r"selector:.*\nserviceAccounts:.*": "gateway: shop",
            "istio-ingressgateway": "shop-istio",
            "deployment/waypoint": self.proxies,
            r"gateways\.networking\S+ virtualservice/": "gateways.gateway.networking.k8s.io/shop httproute/",
            r"'postgres://idempotency\S+": "redis://redis:6379",
            r"http\.8080": f"http.80, {secure}, {secure.replace('~', '-')}",
        }
        self.apply("istio-gateway-api.yaml")
        self.run(f"kubectl wait --for create --timeout 1m {self.proxies}")
        self.settle(self.proxies)

    def check(self):
        self.check_without_filter()
        self.check_the_table()
        self.check_routes()
        self.check_detached("http://shop-istio", "HTTP, beside HTTPS")
        self.check_sidecars_behind()
        self.check_failed_job("a misspelt setting", "--set filter.defaults.record_tll=1h", "record_tll")
        with self.retrying_route():
            self.check_later_retry("the route gets a retry", has_try_timeout=False)
            self.check_inline_retry("a header that a callout can't carry", headers=NOT_PORTABLE)
            self.check_losses()
            self.check_rollout()
        self.check_inline_values(self.retrying_route())
        self.remove()
        self.check_update_with_old_pods("values")

    def patch_route(self, patch):
        self.run("kubectl patch httproute payments --type json --patch-file /dev/stdin", patch)

    @contextlib.contextmanager
    def retrying_route(self):
        self.patch_route(ROUTE_RETRIES)
        yield
        self.patch_route(NO_ROUTE_RETRIES)

    def check_sidecars_behind(self):
        """The service gets sidecars, and a release with the example's values for them, on the gateway's Redis."""
        self.set_sidecars("true")
        example = (ROOT / "deploy/helm/envoy-idempotency/examples/istio-sidecar.yaml").read_text()
        self.shell.write("inner.yaml", example.partition("postgres:")[0] + "redis: { url: redis://redis:6379, passwordSecret: { name: database } }")
        inner = f'inner "$CHART" -f inner.yaml --set registry={self.settings.registry},detached=true'

        ended = self.shell.attempt(f"helm install {inner} --set filter.store.redis.key_prefix=idem:{self.namespace}.shop: --dry-run=server")
        entry = f"[same-prefix@Deployment/{self.namespace}/idempotency-store]"
        expect(ended.returncode != 0 and entry in ended.stderr, f"the install doesn't refuse the other release's prefix: {ended.stderr}")

        notes = self.run(f"helm install {inner} --set enabled=false --wait; helm upgrade {inner}")
        expect("same-prefix" not in notes, notes)
        sidecars = self.pods_of("deployment/payments")
        with self.load("a gateway and sidecars on one Redis", [*QUICK * 3, {"delay": 1.5, "leaves": True}], after=50):
            until("each sidecar has claimed a key", lambda: all(re.search(r"(?m)^idempotency_executed\S* [1-9]", self.metrics_of(pod)) for pod in sidecars))

        self.run("helm uninstall inner")
        self.set_sidecars("false")

    def set_sidecars(self, injects):
        patch = {"spec": {"template": {"metadata": {"labels": {"sidecar.istio.io/inject": injects}}}}}
        self.run("kubectl patch deployment payments --patch-file /dev/stdin", json.dumps(patch))
        self.settle("deployment/payments")
