"""The cases under Envoy Gateway."""

import contextlib
import json
import shlex
import uuid

from cases import WITH_GRPC
from namespace import CHART_PAGE, NOT_PORTABLE, PAID
from operations import NAME, Operations
from recoveries import CONTROLLER, SYSTEM
from revisions import Revisions
from shell import expect, until

TEAM_HOST = "team.example.com"
# The payment met the stopping pod on an open connection. Its client doesn't retry, but asks once more at the end.
BLOCKED = ("503 and another 424, ran 0", "503 and another 424, ran 1")
MOST_BLOCKED = 2
# Payments that overlap would keep the stopping pod busy until it is killed.
INSTANT = [{"delay": 0}]

POLICY = """
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: BackendTrafficPolicy
metadata: { name: payments }
spec:
  targetRefs: [ { group: gateway.networking.k8s.io, kind: HTTPRoute, name: payments } ]
"""
BY_ADDRESS = POLICY + "  loadBalancer: { type: ConsistentHash, consistentHash: { type: SourceIP } }"
RETRY = POLICY + "  retry: { numRetries: 2 }"
RETRY_ON_5XX = POLICY + "  retry: { numRetries: 2, retryOn: { triggers: [ 5xx ] } }"
RETRY_WITH_TIMEOUT = POLICY + "  retry: { numRetries: 2, retryOn: { triggers: [ 5xx ] }, perRetry: { timeout: 1s } }"
LIMIT = POLICY + "  rateLimit: { local: { rules: [ { clientSelectors: [ { headers: [ { name: x-limited, value: 'yes' } ] } ], limit: { requests: 2, unit: Hour } } ] } }"

SECURE_CALLS = f"""
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {{ name: secure }}
spec:
  parentRefs: [ {{ name: {NAME}, sectionName: https }} ]
  rules:
  - matches: [ {{ method: {{ service: payments.v1.Payments }} }} ]
    backendRefs: [ {{ name: payments, port: 8082 }} ]
"""

MARKING_LUA = {"type": "Inline", "inline": 'function envoy_on_response(handle) handle:headers():add("x-policy", "applies") end'}


class EnvoyGateway(Operations, Revisions):
    page = "deploy/envoy-gateway.md"
    control_plane = "envoy-gateway"
    metrics_port = 19001
    idle_policy = "backendtrafficpolicy payments"
    idle_timeout_path = "/spec/timeout"
    scope_value = "scope"
    more_paths = "{/payments,/refunds}"

    def check(self):
        self.check_without_shadow_mode()
        self.check_policy_status("envoyextensionpolicy")
        self.check_policy_status("clienttrafficpolicy")
        self.check_backstop("EnvoyExtensionPolicy/idempotency")
        self.check_backstop_alert(self.pods_of(self.proxies(), SYSTEM))
        self.check_new_token()
        self.check_rule_in_front()
        self.check_listener_in_front()
        self.check_refusal(self.table("http"), "--set routeTable=wrong")
        self.check_refusal(f"BackendTrafficPolicy {self.namespace}/payments", manifests=BY_ADDRESS)
        self.check_first_install_refuses(f"route-retries@BackendTrafficPolicy/{self.namespace}/payments", RETRY_WITH_TIMEOUT)
        self.await_no_retries()
        self.check_teams()
        self.check_later_routes()
        self.check_extension_policies()
        self.check_the_table()
        self.check_routes()
        self.check_later_retries()
        self.check_rate_limit()
        self.check_changed_route()
        self.check_denied(f"{self.url}:81")
        self.check_inline(f"{self.url}:82", "a table that is not listed")
        self.check_on_call()
        with self.without_registry(), self.load("a rollout of the proxies without the registry loses no result"):
            self.restart(self.proxies(), SYSTEM)
        with self.load("a rollout of the service and of the controller"):
            self.restart("deployment/payments")
            self.restart(CONTROLLER, SYSTEM)
        self.check_restarts()
        self.check_only_pod_is_replaced()
        self.check_recoveries()
        self.check_store()
        self.check_module_change()
        self.check_grpc_and_named_routes()
        # A pod that the removal's restart stops during its start would hang for its whole grace period, so the proxies must settle.
        self.check_inline_values(self.applied(RETRY_ON_5XX), lambda: self.settle(self.proxies(), SYSTEM))
        self.check_removal(self.guide("restart"))
        self.check_update_in_two_steps()
        self.check_backstop_without_patches()

    def create_gateway(self):
        for api in ["enableLua", "enableEnvoyPatchPolicy"]:
            expect(f"{api}: true" in self.controller_settings(), f"Envoy Gateway needs config.envoyGateway.extensionApis.{api}=true")

        self.settings.variables |= {"GATEWAY_NAMESPACE": self.namespace, "TEAM_NAMESPACE": self.team}
        self.run(f"""
            kubectl create namespace {self.team}
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={TEAM_HOST} -addext subjectAltName=DNS:{TEAM_HOST} -keyout team.key -out team.crt
            kubectl create secret tls team --key team.key --cert team.crt""")
        self.apply("envoy-gateway.yaml")
        self.run(f"kubectl wait --for condition=Programmed --timeout 5m gateway {NAME}")
        address = self.run(f"kubectl get gateway {NAME} -o jsonpath={{.status.addresses[0].value}}")
        self.url = f"http://{address}"

        self.names |= {
            "- default/eg/https": "- default/eg/https\n- default/eg/team",
            "default/eg": f"{self.namespace}/{NAME}",
            # The Gateway's pods and the token are in a namespace that the cluster's own Gateways share.
            r"\beg\b": NAME,
            r"(name:|generic|secret) idempotency-store": rf"\1 {NAME}",
            f"https://{self.host}/payments": f"{self.url}/payments -H 'host: {self.host}'",
        }

    def delete(self):
        super().delete()
        self.run(f"kubectl delete namespace {self.team} --wait=false; kubectl -n {SYSTEM} delete secret {NAME}")

    @property
    def team(self):
        return f"{self.namespace}-team"

    def table(self, listener):
        return f"{self.namespace}/{NAME}/{listener}"

    @contextlib.contextmanager
    def on_host(self, host):
        usual, self.host = self.host, host
        try:
            yield
        finally:
            self.host = usual

    def registry_values(self):
        return "module: { caSecret: registry }\n" if self.settings.registry_ca else ""

    def follow_guide(self):
        self.create_gateway()
        if self.settings.registry_ca:
            self.run(f"kubectl create secret generic registry --from-file=ca.crt={shlex.quote(self.settings.registry_ca)}")
        self.shell.write("values.yaml", self.guide("values") + self.registry_values())
        self.edit_values(r"\npostgres:.*", "\npostgres:\n  caSecret: database")

        notes = self.run(self.guide("secrets") + self.guide("install") + self.guide("test-request"))
        printed = self.check_from_shadow_mode(notes, self.proxies(), SYSTEM)
        self.check_detached(self.url, "the guide's values")
        for value in ["routeTable", "envoyGateway.backstop"]:
            advice = printed.partition(f"add to `{value}`:")[2].split("\n\n")[0]
            expect(self.table("unlisted") in advice, f"the notes don't name the listener that {value} lacks: {printed}")

    def conditions_of(self, kind):
        policy = json.loads(self.run(f"kubectl get {kind} idempotency -o json"))
        ancestors = policy.get("status", {}).get("ancestors", [])
        return [condition for ancestor in ancestors for condition in ancestor["conditions"]]

    def check_policy_status(self, kind):
        # A policy without a status yet would pass for one that nothing overrides.
        conditions = until(f"the {kind} has a status", lambda: self.conditions_of(kind))

        accepted = {condition["status"] for condition in conditions if condition["type"] == "Accepted"}
        expect(accepted == {"True"}, f"the {kind} is not accepted: {conditions}")
        expect(all(condition["type"] != "Overridden" for condition in conditions), f"the {kind} is overridden: {conditions}")
        self.report(f"the chart's {kind}", "accepted, and not overridden")

    def check_teams(self):
        for host in [self.host, TEAM_HOST]:
            for scheme in ["http", "https"]:
                with self.on_host(host):
                    self.check_detached(self.url.replace("http", scheme), f"{scheme}://{host}")

    def check_later_route(self, name, path):
        until(f"the route {name} applies", lambda: all(self.route_of(path) == name for _ in range(8)))
        self.check_detached(self.url, f"the later route {name}", path=f"{path}?delay=3")

    def check_later_routes(self):
        self.apply("later-routes.yaml")
        self.check_later_route("version-2", "/payments/v2")
        with self.on_host("other.example.com"):
            self.check_later_route("catch-all", "/payments")
        self.run(f"kubectl -n {self.team} delete httproute version-2 catch-all")

    def check_extension_policies(self):
        """The install refuses exactly those policies that displace the filter. If they come later, the backstop refuses their payments."""
        route = {"kind": "HTTPRoute", "name": "team"}
        listener = {"kind": "Gateway", "name": NAME, "sectionName": "http"}
        # Envoy Gateway leaves this one out, but it still replaces the Gateway's list.
        missing = {"failOpen": True, "code": {"type": "Image", "image": {"url": f"{self.settings.registry}/missing:1"}}}
        with self.on_host(TEAM_HOST):
            self.check_extension_policy("a route's policy", route, {}, runs=0)
            self.check_extension_policy("a listener's policy", listener, {}, runs=0)
            for merge in ["JSONMerge", "StrategicMerge"]:
                self.check_extension_policy(f"a route's policy with {merge}", route, {"mergeType": merge}, runs=1)
                self.check_extension_policy(f"a route's policy with {merge} and Wasm", route, {"mergeType": merge, "wasm": [missing]}, runs=0)

    def check_extension_policy(self, case, target, spec, runs):
        def applies():
            return {"x-policy" in self.send(method="GET")["headers"] for _ in range(8)}

        metadata = {"name": "own", "namespace": self.namespace if target["kind"] == "Gateway" else self.team}
        spec = {"targetRefs": [{"group": "gateway.networking.k8s.io", **target}], "lua": [MARKING_LUA], **spec}
        policy = json.dumps({"apiVersion": "gateway.envoyproxy.io/v1alpha1", "kind": "EnvoyExtensionPolicy", "metadata": metadata, "spec": spec})
        self.shell.apply(policy)
        until("the policy applies", lambda: applies() == {True})

        key = str(uuid.uuid4())
        answers = [self.send(key=key) for _ in range(2)]
        checked = self.shell.attempt('helm template idempotency "$CHART" -f values.yaml --dry-run=server')
        self.run("kubectl delete -f -", policy)
        until("the policy is gone", lambda: applies() == {False})

        is_named = f"bypassed@HTTPRoute/{self.team}/team" in checked.stderr
        expect([(it["status"], it["runs"]) for it in answers] == [(201 if runs else 503, runs)] * 2, f"{case}: {answers}")
        expect(checked.returncode == 0 if runs else is_named, f"{case}, the install: {checked.stderr}")
        self.report(case, f"ran {runs}; the install {'names the route' if is_named else 'passes'}")

    def check_later_retries(self):
        self.shell.apply(RETRY)
        self.check_later_retry("a policy with numRetries is added", has_try_timeout=False)
        self.run('helm template idempotency "$CHART" -f values.yaml --dry-run=server')
        self.check_inline_retry("with that policy, a table that is not listed", f"{self.url}:82")
        # Only without a body does Node send the header in Latin-1.
        self.check_inline_retry("with that policy, a header that isn't UTF-8", headers=NOT_PORTABLE, body="")

        self.shell.apply(RETRY_ON_5XX)
        self.check_losses()

        self.shell.apply(RETRY_WITH_TIMEOUT)
        self.check_later_retry("a policy with a timeout for each try is added", has_try_timeout=True)

        self.run("kubectl delete -f -", RETRY)
        self.await_no_retries()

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
        request = {"key": str(uuid.uuid4()), "headers": {"x-api-key": "of-gold"}}
        answers = [self.send(**request) for _ in range(2)]
        expect([(it["status"], it["runs"]) for it in answers] == [(503, 0)] * 2, f"a changed route: {answers}")
        self.report("a header of authentication leads to another route", "503, ran 0")
        self.run("kubectl delete securitypolicy,httproute,secret gold")
        until("the policy is gone", lambda: all(self.send()["status"] == 201 for _ in range(8)))

    def check_only_pod_is_replaced(self):
        self.run(self.guide("idle-timeout") + self.guide("routing-type", CHART_PAGE))

        # The cluster IP leads to a stopping pod while there is no other. So only a start after its end makes payments wait.
        case = "the service's only pod is replaced, with routingType: Service, and no client retries"
        with self.single_replica(), self.load(case, INSTANT, also=BLOCKED, patience=0) as ends:
            self.scale_service(0)
            self.scale_service(1)
        expect(sum(ends.values()) - ends[PAID] <= MOST_BLOCKED, f"{case}: {ends}")

        self.run(f"kubectl delete {self.idle_policy}")

    def check_grpc_and_named_routes(self):
        with_lua = f"{WITH_GRPC} --set envoyGateway.lua=true,envoyGateway.scheme=MatchBackend"
        self.shell.apply(SECURE_CALLS)
        self.run(self.upgrade(with_lua))
        self.settle(self.proxies(), SYSTEM)
        self.check_grpc(self.url.replace("http", "https"))
        self.run("kubectl delete -f -", SECURE_CALLS)
        self.check_grpc(self.url, "grpc.example.com")

        self.run(self.upgrade(f"{with_lua} --set 'routes={{payments}}' --set 'grpcRoutes={{payments}}'"))
        with self.on_host(TEAM_HOST):
            self.await_filter(is_there=False)
        self.check_detached(self.url, "a route in `routes`")
        self.check_grpc(self.url, "grpc.example.com")

    def check_update_in_two_steps(self):
        def settle():
            self.settle(self.proxies(), SYSTEM)

        def upgrade():
            self.run(self.plain_upgrade(f"--set module.repository=released/envoy-idempotency,module.digest={self.settings.released_module}"))
            self.run(self.plain_upgrade())

        def roll_back_module():
            self.run("helm rollback idempotency 3 --wait")

        self.check_update(self.released_values("values") + self.registry_values(), upgrade, roll_back_module, settle)

    def check_backstop_without_patches(self):
        with self.controller_with(self.controller_settings().replace("enableEnvoyPatchPolicy: true", "enableEnvoyPatchPolicy: false")):
            notes = self.run(self.upgrade("--set envoyGateway.backstop=null"))
            expect("set `envoyGateway.backstop`" in notes, f"the notes don't ask for the backstop: {notes}")
            self.settle(self.proxies(), SYSTEM)

            self.check_refusal("enableEnvoyPatchPolicy")
            self.run(self.upgrade("--set checkCluster=false,verify.waitSeconds=10"))
            until("helm test misses the backstop", self.fails_test_for_backstop, 180)
        self.report("a backstop that is not programmed", "helm test fails")

    def fails_test_for_backstop(self):
        ended = self.shell.attempt("helm test idempotency --logs")
        expect(ended.returncode != 0, f"helm test passes without the backstop: {ended.stdout}")
        return "has no backstop" in ended.stdout
