"""One namespace with the service, its clients and a database, and the ways to act on it."""

import contextlib
import json
import re
import select
import shlex
import uuid

from shell import ROOT, Shell, block, expect, until

CHART_PAGE = "reference/chart.md"
SIDECAR_PAGE = "deploy/istio.md"
CHANGES_PAGE = "deploy/kubernetes.md"
PSQL = "kubectl exec deployment/postgres -- psql -h /tmp -U postgres"
QUICK = [{"delay": 0.3}]
# The last kind outlasts the others, so that a stopping pod has an execution and no client.
MIXED = [*QUICK * 3, {"delay": 8}, {"delay": 20, "leaves": True}]
PAID = "201, ran 1"
NEVER_RAN = "424, ran 0"
MALFORMED_KEY = '"not closed'
# A callout can't carry a header value that isn't UTF-8, so this request runs inline.
NOT_PORTABLE = {"x-note": "caf\xe9"}


class Namespace:
    page = ""
    control_plane = ""
    has_sidecars = False
    database = "postgres"
    metrics_port = 0
    host = "payments.example.com"

    def __init__(self, name, settings, folder):
        self.name, self.settings = name, settings
        self.namespace = f"idempotency-test-{name}"
        self.shell = Shell(settings.context, folder / name, self.namespace)
        self.shell.env |= {"CHART": settings.chart, "NS": self.namespace, "PATH": f"{settings.cli_folder}:{self.shell.env['PATH']}"}
        self.run = self.shell.run
        # The guides' sample names, and what they are here.
        self.names = {
            r"registry\.example": settings.registry,
            r"rediss://redis\.example\.com": "redis://redis",
            r"psql postgres:\S+": PSQL,
            r"db\.example\.com": "postgres",
            r"dist/images/\S+\.tgz": settings.chart,
            "oci:dist/images": f"oci:{settings.images}",
            r"(-n |/ns/|payments\.|metadata\.name: )shop\b": rf"\g<1>{self.namespace}",
            "Bearer TOKEN": "Bearer alice",
        }
        self.url = ""
        self.client = None

    def guide(self, name, page=None, commit=None):
        text = block(page or self.page, name, commit)
        for sample, own in self.names.items():
            text = re.sub(sample, own, text)
        return text

    def shared_step(self, name):
        return self.guide(name, CHANGES_PAGE)

    def own_step(self, name):
        """A block that the shared page has once for each control plane."""
        return self.shared_step(f"{self.control_plane}-{name}")

    def apply(self, name):
        text = (ROOT / "tests/cluster/manifests" / name).read_text()
        values = {"IN_MESH": str(self.has_sidecars).lower(), **self.settings.variables}
        self.shell.apply(re.sub(r"\$\{(\w+)\}", lambda found: values[found[1]], text))

    def create(self):
        """Fails if the namespace exists, so that `delete` removes nothing but the test's own."""
        self.run(f"""
            kubectl create namespace {self.namespace}
            kubectl create configmap shop --from-file={shlex.quote(str(ROOT / "tests/cluster/shop"))}
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=postgres -CA ca.crt -CAkey ca.key -keyout database.key -out database.crt \\
                -addext subjectAltName=DNS:postgres -addext basicConstraints=CA:FALSE
            kubectl create secret tls database-tls --key database.key --cert database.crt
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={self.host} -addext subjectAltName=DNS:{self.host} -keyout tls.key -out tls.crt
            kubectl create secret tls payments --key tls.key --cert tls.crt""")
        self.apply("shop.yaml")
        self.apply("postgres.yaml")
        self.run("kubectl rollout status --timeout 5m deployment/postgres")
        self.run(self.guide("database", SIDECAR_PAGE))

        # The values of 0.12.0 use Redis on each target.
        self.run("kubectl create secret generic database --from-file=password --from-file=ca.crt")
        self.apply("redis.yaml")
        self.run("kubectl wait --for condition=Available --timeout 5m deployments --all")

    def delete(self):
        self.client.communicate()
        self.run(f"kubectl delete namespace {self.namespace} --wait=false")

    def ask(self, command, **arguments):
        """One `kubectl exec` carries all commands. One for each would take more of a small node than the payments do."""
        if not self.client:
            # On a busy node, one late ping would end kubectl's WebSocket.
            relay = "kubectl exec -i deployment/client -c client -- node /shop/client.js relay"
            self.client = self.shell.start(f"KUBECTL_REMOTE_COMMAND_WEBSOCKETS=false {relay}")

        print(json.dumps([command, arguments]), file=self.client.stdin, flush=True)
        expect(select.select([self.client.stdout], [], [], 900)[0], f"the client doesn't answer {command}")
        answer = self.client.stdout.readline()
        expect(answer, f"the client has ended during {command}")
        return json.loads(answer)

    def send(self, path="/payments", url=None, key=None, host=None, tries=3, **more):
        """On a busy node the store can time out. Nothing has run then, so the client tries again with the same key."""
        request = {"url": (url or self.url) + path, "host": host or self.host, "key": key or str(uuid.uuid4()), **more}
        for _ in range(tries):
            answer = self.ask("send", **request)
            if "store-unavailable" not in answer["body"]:
                break
            self.report("on the way", "503 store-unavailable")
        return answer

    def after_a_timeout(self, url=None, **more):
        """The answer to the retry of a client that has given up."""
        request = {"path": "/payments?delay=3", "url": url, "key": str(uuid.uuid4()), **more}
        expect(self.send(timeout=1, **request)["status"] == 0, "the client didn't time out")
        return until("the key is decided", lambda: (answer := self.send(**request))["status"] != 409 and answer)

    def report(self, case, text):
        print(f"{self.name}: {case}: {text}", flush=True)

    @contextlib.contextmanager
    def load(self, case, kinds=MIXED, also=(), after=25, rate=5, may_refuse=True, patience=90):
        """Pays `rate` times a second, and `after` times more at the end. Each payment must run once and end with 201, or as `also` says.

        A client retries for `patience` seconds. Yields a dict, which afterwards has how many payments came to each end.
        """
        final = {}
        self.ask("start", url=f"{self.url}/payments", host=self.host, rate=rate, kinds=kinds, patience=patience)
        self.ask("more", count=10)
        yield final
        self.ask("more", count=after)
        counts = self.ask("stop")
        final |= counts["ends"]
        ends = [f"{count} x {end}" for end, count in counts["ends"].items()]
        self.report(case, "; ".join(ends + [f"on the way {refusal}" for refusal in counts["refusals"]]))
        expect(PAID in counts["ends"] and set(counts["ends"]) <= {PAID, *also}, f"{case}: {counts}")
        expect(may_refuse or not counts["refusals"], f"{case}: {counts}")

    def plain_upgrade(self, flags="", chart='"$CHART"'):
        return f"helm upgrade idempotency {chart} -f values.yaml --wait --timeout 5m {flags}"

    def edit_values(self, pattern, replacement):
        values, count = re.subn(pattern, replacement, (self.shell.folder / "values.yaml").read_text())
        expect(count, f"the values lack {pattern}")
        self.shell.write("values.yaml", values)

    def upgrade(self, flags="", chart='"$CHART"'):
        """Accepts a change that the chart's hook refuses, as its log advises."""
        upgrade = self.plain_upgrade(flags, chart)
        accept = f"cat refusal >&2; change=$(grep -oE -m1 'change-[0-9a-f]{{12}}' refusal) && {upgrade} --set allowChange=$change"
        return f"{{ {upgrade} 2> refusal || {{ {accept}; }}; }}"

    def restart(self, deployment, namespace=None):
        self.run(f"kubectl -n {namespace or self.namespace} rollout restart {deployment}")
        self.settle(deployment, namespace)

    def settle(self, deployment, namespace=None):
        """Returns when the old pods have ended."""
        kubectl = f"kubectl -n {namespace or self.namespace}"
        self.run(f"{kubectl} rollout status --timeout 5m {deployment}")
        selector = self.selector_of(deployment, namespace)
        until("the old pods have ended", lambda: not self.run(f"{kubectl} get pods -l {selector} -o jsonpath={{..deletionTimestamp}}"), 180)

    def pods_of(self, deployment, namespace=None):
        listed = self.run(f"kubectl -n {namespace or self.namespace} get pods -l {self.selector_of(deployment, namespace)} -o json")
        return [pod for pod in json.loads(listed)["items"] if "deletionTimestamp" not in pod["metadata"]]

    def metrics_of(self, pod):
        path = "/api/v1/namespaces/{namespace}/pods/{name}".format(**pod["metadata"])
        # Envoy doesn't answer while it compiles the module.
        return until(f"{path} serves its metrics", lambda: self.shell.attempt(f"kubectl get --raw {path}:{self.metrics_port}/proxy/stats/prometheus").stdout)

    def selector_of(self, deployment, namespace=None):
        labels = self.run(f"kubectl -n {namespace or self.namespace} get {deployment} -o jsonpath={{.spec.selector.matchLabels}}")
        return ",".join(f"{name}={value}" for name, value in json.loads(labels).items())

    @contextlib.contextmanager
    def without_registry(self):
        self.run(self.settings.registry_stop)
        try:
            probe = f"skopeo --command-timeout 5s inspect --raw docker://{self.settings.registry}/envoy-idempotency:{self.settings.version}"
            expect(self.shell.attempt(probe).returncode != 0, "REGISTRY_STOP left the registry running")
            yield
        finally:
            self.run(self.settings.registry_start)

    def await_filter(self, is_there=True):
        """Only the filter refuses a malformed key. It takes several answers to meet each proxy."""
        until("the proxies have changed", lambda: all(self.send(key=MALFORMED_KEY)["status"] == (400 if is_there else 201) for _ in range(8)))
