"""Ordinary operations on Envoy Gateway, which must neither block nor repeat a payment."""

import json

from cases import STORE, WITH_SLOW
from namespace import CHART_PAGE, QUICK
from recoveries import SYSTEM, Recoveries
from shell import expect, until

NAME = "idempotency-test"
REFUNDS = {
    "matches": [{"path": {"value": "/refunds"}}],
    "backendRefs": [{"name": "payments", "port": 8080}],
    "filters": [{"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "x-route", "value": "refunds"}]}}],
}
FRONT_HOST = "front.example.com"


class Operations(Recoveries):
    def proxies(self):
        return self.run(f"kubectl -n {SYSTEM} get deployments -l gateway.envoyproxy.io/owning-gateway-name={NAME} -o name").strip()

    def route_of(self, path):
        answer = self.send(path, method="GET")
        return answer["status"] == 200 and json.loads(answer["body"])["headers"].get("x-route")

    def patch(self, resource, **operation):
        self.run(f"kubectl patch {resource} --type json --patch-file /dev/stdin", json.dumps([operation]))

    def check_new_token(self):
        def secret():
            return json.loads(self.run(f"kubectl get secret {NAME} -o jsonpath={{.data}}"))

        before = secret()
        with self.load("a new token for the store", WITH_SLOW, may_refuse=False):
            # The guide allows a second run of its first block.
            self.run(self.guide("new-token", CHART_PAGE) * 2 + self.guide("restart") + self.guide("old-token", CHART_PAGE))
            self.settle(STORE)
        expect(before["token"] not in secret().values(), "the store still has the old token")

    def check_rule_in_front(self):
        """A route's name has the position of its rule."""
        with self.load("a rule is put in front of the payments' rule, 5 times", QUICK, rate=40):
            for _ in range(5):
                self.patch("httproute payments", op="add", path="/spec/rules/0", value=REFUNDS)
                until("the rule applies", lambda: all(self.route_of("/refunds") == "refunds" for _ in range(4)))
                self.patch("httproute payments", op="remove", path="/spec/rules/0")
                until("the rule is gone", lambda: all(self.route_of("/refunds") == "payments" for _ in range(4)))

    def check_listener_in_front(self):
        self.shell.write("ports.yaml", self.guide("port-names", CHART_PAGE))
        front = {"name": "front", "port": 80, "protocol": "HTTP", "hostname": FRONT_HOST}

        with self.controller_with(self.controller_settings() + "\nruntimeFlags: { enabled: [ XDSNameSchemeV2 ] }\n"):
            self.replace_proxies("-f ports.yaml")
            with self.load("a listener is put in front of the port's first one", [*QUICK, {"delay": 1.5, "leaves": True}]):
                self.patch(f"gateway {NAME}", op="add", path="/spec/listeners/0", value=front)
                self.run(f"kubectl wait --for 'jsonpath={{.status.listeners[0].name}}=front' gateway/{NAME}; helm test idempotency")

            for scheme in ["http", "https"]:
                self.check_detached(self.url.replace("http", scheme), f"{scheme} with the ports' names")
            self.check_backstop("EnvoyExtensionPolicy/idempotency")
            self.patch(f"gateway {NAME}", op="remove", path="/spec/listeners/0")
        self.replace_proxies()

    def replace_proxies(self, flags=""):
        """Upgrades to other route tables, which are part of the pods' bootstrap."""
        self.run(self.upgrade(flags))
        self.settle(self.proxies(), SYSTEM)
        self.run("helm test idempotency --logs")
