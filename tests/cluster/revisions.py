"""The chart's hooks under load: no upgrade, rollback or new pod lets a retry run again, until the user accepts that."""

import re
import uuid

from cases import STORE
from losses import AT_MOST_ONCE
from namespace import PAID, PSQL, QUICK
from shadow import FROM_SHADOW_MODE, Shadow
from shell import expect, until

EARLIER_PAYMENTS = 10
STORE_PODS = "app.kubernetes.io/component=store"
# Helm's hooks that Argo CD runs before and after each sync. It runs no other.
PRE_SYNC = {"pre-install", "pre-upgrade"}
POST_SYNC = {"post-install", "post-upgrade"}


def annotation(manifest, name):
    found = re.search(rf'(?m)^ +helm\.sh/{name}: "?([\w,-]+)', manifest)
    return found[1] if found else ""


class Revisions(Shadow):
    # Where the guide's values have the scope, and their `paths` with one more.
    scope_value = "filter.defaults.scope"
    more_paths = "{/refunds}"

    def check_revisions(self):
        keys = [str(uuid.uuid4()) for _ in range(EARLIER_PAYMENTS)]
        self.check_retries_of(keys, 201, "the first attempts")

        self.check_harmless("a refused change of the scope", self.refuse_scope, keys)
        self.check_harmless("a refused rollback", self.refuse_rollback, keys)
        # Helm keeps only ten revisions, so this can't come later.
        self.check_accepted_rollback()
        self.check_harmless("a failed upgrade with --rollback-on-failure", self.fail_upgrade, keys)
        self.check_harmless("a sync and a refused one, as by Argo CD", self.sync_twice, keys)
        if self.database == "postgres":
            self.check_empty_database(keys)

    def check_harmless(self, case, change, earlier_keys):
        with self.load(case, QUICK):
            change()
        self.check_retries_of(earlier_keys, 201, f"after {case}")

    def check_retries_of(self, keys, status, when):
        answers = [self.send(key=key, tries=1 if status == 503 else 3) for key in keys]
        expect({(answer["status"], answer["runs"]) for answer in answers} == {(status, 1)}, f"{when}: {answers}")

    def other_scope(self):
        return f"""--set-json '{self.scope_value}=[{{"header": "x-tenant"}}]' --set 'allowWarnings={{scope-forgeable}}'"""

    def refusal(self, script, words):
        ended = self.shell.attempt(script)
        said = ended.stdout + ended.stderr
        expect(ended.returncode != 0 and words in said, f"expected the refusal {words!r}, got {said}")
        return said

    def refuse_scope(self):
        self.refusal(self.plain_upgrade(self.other_scope()), "[changed-scope]")

    def refused_rollback(self):
        """Returns the refusal's commands: the one that ends the rollback, and the longer one that accepts it."""
        said = self.refusal(f"helm rollback idempotency {self.shadow_revision}", "[changed-coverage]")
        return sorted(re.findall(r"`(helm rollback [^`]+)`", said), key=len)

    def refuse_rollback(self):
        keep, _ = self.refused_rollback()
        self.run(keep)

    def check_accepted_rollback(self):
        def runs_again():
            key = str(uuid.uuid4())
            return [self.send(key=key)["runs"] for _ in range(2)] == [1, 2]

        with self.load("an accepted rollback to shadow mode, and the next upgrade", QUICK, also=FROM_SHADOW_MODE):
            _, accept = self.refused_rollback()
            self.run(accept)
            until("the proxies are in shadow mode", runs_again)
            self.run(self.shared_step("upgrade"))

    def fail_upgrade(self):
        """The store's new pod gets a wrong password. The rollback removes a path, which the hook would otherwise refuse."""
        self.run("kubectl create secret generic wrong --from-literal=password=wrong")
        before = self.run("helm get values idempotency")
        change = f"--set {self.database}.passwordSecret.name=wrong --set 'paths={self.more_paths}'"
        self.refusal(self.plain_upgrade(f"{change} --rollback-on-failure --timeout 30s"), "has been rolled back")
        expect(self.run("helm get values idempotency") == before, "the rollback has left other values")

    def sync_twice(self):
        refusal = self.sync("--set filter.defaults.wait_timeout=20s")
        expect(not refusal, f"a harmless sync: {refusal}")
        refusal = self.sync(self.other_scope())
        expect("[changed-scope]" in refusal, f"a sync with another scope: {refusal}")

    def sync(self, flags):
        """Argo CD renders without the cluster, but names its kinds. Returns the log of a Job that fails."""
        kinds = [line.split()[-3:] for line in self.run("kubectl api-resources --no-headers").splitlines()]
        versions = ",".join(f"{version},{version}/{kind}" for version, _, kind in kinds)
        rendered = self.run(f'helm template idempotency "$CHART" -n "$NS" -f values.yaml --api-versions {versions} {flags}')
        manifests = [manifest for manifest in re.split(r"(?m)^---$", rendered) if "\nkind:" in manifest]

        if refusal := self.run_hooks(manifests, PRE_SYNC):
            return refusal
        self.apply_as_helm("\n---".join(manifest for manifest in manifests if not annotation(manifest, "hook")))
        self.run(f"kubectl rollout status --timeout 5m {STORE}")
        return self.run_hooks(manifests, POST_SYNC)

    def run_hooks(self, manifests, phase):
        hooks = [manifest for manifest in manifests if phase & set(annotation(manifest, "hook").split(","))]

        for hook in sorted(hooks, key=lambda hook: int(annotation(hook, "hook-weight") or 0)):
            self.run("kubectl delete --ignore-not-found -f -", hook)
            name = self.run("kubectl create -o name -f -", hook).strip()
            if name.startswith("job") and not self.has_succeeded(name):
                return self.run(f"kubectl logs {name} --all-containers")

        for hook in hooks:
            if "hook-succeeded" in annotation(hook, "hook-delete-policy"):
                self.run("kubectl delete -f -", hook)
        return ""

    def has_succeeded(self, job):
        ends = f"kubectl get {job} -o 'jsonpath={{.status.conditions[*].type}}'"
        return until(f"{job} has ended", lambda: re.search("Complete|Failed", self.run(ends)), 300)[0] == "Complete"

    def check_empty_database(self, keys):
        def advice():
            log = self.shell.attempt(f"kubectl logs -l {STORE_PODS} -c store --tail 20").stdout
            return re.search(r"`(kubectl [^`]+)`", log)

        self.ask("start", url=f"{self.url}/payments", host=self.host, rate=5, kinds=QUICK, patience=1)
        self.ask("more", count=10)
        self.run(f"{PSQL} -c 'DROP DATABASE payments WITH (FORCE)' -c 'CREATE DATABASE payments OWNER idempotency'")
        self.run(f"kubectl delete pods -l {STORE_PODS}")
        accept = until("a new pod names the lost table", advice)[1]
        self.check_retries_of(keys, 503, "with an empty database")

        ends = self.ask("stop")["ends"]
        expect(all(end.endswith(AT_MOST_ONCE) for end in ends), f"an empty database: {ends}")
        self.report("an empty database, and new pods of the store", f"{len(keys)} late retries get 503; {ends}")

        self.run(accept)
        until("payments pass", lambda: self.ask("probe") == [PAID], 240)
        self.run(self.plain_upgrade())
        expect("table-" in self.run("kubectl get configmaps -o name"), "the upgrade has not noted the new table")
        self.report("the log's command accepts the loss", "payments pass, and the next upgrade notes the new table")
