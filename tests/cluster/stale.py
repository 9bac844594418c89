"""The case in which Istio's agent swaps two updates, so that its proxy stays in shadow mode.

A change of any EnvoyFilter or plugin in the cluster heals a gateway or a waypoint, so none may come during this case.
"""

import contextlib
import re
import uuid

from namespace import QUICK
from revisions import Revisions
from shadow import FROM_SHADOW_MODE
from shell import expect, until

TO_SHADOW_MODE = "--set filter.defaults.mode=shadow"
PAYMENTS = 40


class Stale(Revisions):
    proxies = ""

    def check_stale_proxy(self):
        pods = self.pods_of(self.proxies)
        self.settings.variables["PROXY_NODE"] = pods[0]["spec"]["nodeName"]
        self.apply("signal.yaml")
        self.run("kubectl wait --for condition=Ready --timeout 2m pod/signal")

        with self.load("the way back to shadow mode", QUICK, also=FROM_SHADOW_MODE):
            self.run(self.upgrade(TO_SHADOW_MODE))
        self.enforce_with_swapped_updates(pods)

        ends = [self.pay_twice() for _ in range(PAYMENTS)]
        repeated = sum(answer["runs"] > 1 for answer in ends)
        refused = sum(answer["body"] == "fault filter abort" for answer in ends)
        stale = f"{len(self.in_shadow_mode(pods))} of {len(pods)} proxies stay in shadow mode"
        self.report(stale, f"{repeated} of {PAYMENTS} ran twice; the backstop refused {refused} retries")
        expect(refused and not repeated, f"{stale}: {ends}")

        self.check_backstop_alert(pods)

        expect(self.in_shadow_mode(pods), "another change has healed the proxies")
        before = self.run("kubectl get envoyfilters -o name")
        self.run(self.guide("test", "runbooks/filter-failed.md"))
        expect(not self.in_shadow_mode(pods), "helm test has left a proxy in shadow mode")
        expect(self.run("kubectl get envoyfilters -o name") == before, "helm test has left an EnvoyFilter")
        with self.load("helm test has healed the same pods", QUICK):
            self.run("kubectl delete pod signal")

    def pay_twice(self):
        key = str(uuid.uuid4())
        self.send(key=key)
        return self.send(key=key)

    def enforce_with_swapped_updates(self, pods):
        """Each agent gets two versions of the filter's plugin at once. The older one needs a download, so it reaches the proxy last."""
        self.run(self.upgrade())
        until("the proxies have the backstop", lambda: all("unseen.backstop" in self.dump_of(pod, "dynamic_listeners") for pod in pods))
        self.await_sidecars()

        older = self.resources(f'helm template idempotency "$CHART" -f values.yaml {TO_SHADOW_MODE},module.url= -s templates/istio-plugins.yaml')
        newer = self.resources()
        with self.stopped_agents(pods):
            for resources in older, newer:
                self.send_plugin(resources["WasmPlugin/idempotency"], pods[0])
        until("the older version has arrived", lambda: self.in_shadow_mode(pods))

    def send_plugin(self, manifest, pod):
        """Returns when istiod has sent it to the pod's agent."""

        def last_push():
            log = self.run("kubectl -n istio-system logs -l app=istiod --tail -1 --since 10m")
            return re.findall(rf"(?m)^.*ECDS: PUSH for node:{pod['metadata']['name']}", log)[-1:]

        before = last_push()
        self.apply_as_helm(manifest)
        until("istiod has sent the plugin", lambda: last_push() != before)

    @contextlib.contextmanager
    def stopped_agents(self, pods):
        statuses = [status for pod in pods for status in pod["status"]["containerStatuses"] + pod["status"].get("initContainerStatuses", [])]
        containers = " ".join(status["containerID"].rpartition("/")[2] for status in statuses if status["name"] == "istio-proxy")
        signal = "kubectl exec signal -- node /shop/signal.js"
        try:
            expect(int(self.run(f"{signal} SIGSTOP {containers}")), "no agent was found")
            yield
        finally:
            self.run(f"{signal} SIGCONT {containers}")

    def in_shadow_mode(self, pods):
        return [pod for pod in pods if "shadow" in self.dump_of(pod, "ecds_filters")]

    def dump_of(self, pod, resource):
        return self.run(f"kubectl exec {pod['metadata']['name']} -c istio-proxy -- pilot-agent request GET 'config_dump?resource={resource}'")
