"""Boots the host's systemd in namespaces, on a root file system that lasts across reboots and never reaches the disk."""

import ctypes
import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from checks import expect, until

GUEST_FILES = Path(__file__).resolve().parent / "guest"
ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root", "LANG": "C.UTF-8"}
CLONE_NEWNS = 0x00020000
CLONE_NEWNET = 0x40000000
# Above both waits of Envoy's unit, so that a stop in the wrong order shows what it does to the payments.
SHUTDOWN_SECONDS = 300


def isolate_this_process() -> None:
    """Gives the test its own mounts and network. The machines share that network, so the clients outlive a reboot."""
    libc = ctypes.CDLL(None, use_errno=True)
    status = libc.unshare(CLONE_NEWNS | CLONE_NEWNET)
    expect(status == 0, f"this test needs root, with the right to create namespaces: {os.strerror(ctypes.get_errno())}")
    run_on_host("mount", "--make-rprivate", "/")
    run_on_host("ip", "link", "set", "lo", "up")
    os.umask(0o022)


class Machine:
    def __init__(self, root: Path, cgroup: Path) -> None:
        self.root = root
        self.cgroup = cgroup
        self.unshare: subprocess.Popen[bytes] | None = None
        self.systemd_pid = ""

    def boot(self) -> None:
        self.cgroup.mkdir()
        script = 'echo $$ >"$0/cgroup.procs" && exec unshare --pid --mount --cgroup --uts --ipc --kill-child "$@"'
        self.unshare = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", "sh", "-c", script, self.cgroup, GUEST_FILES / "boot.sh", self.root],
            env=ENVIRONMENT,
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )

        until("systemd listens", self.find_systemd)
        self.run("systemctl is-system-running --wait")

    def find_systemd(self) -> bool:
        """Notes its PID only once it runs in the new root, so that no command can reach the host's files or systemd."""
        expect(self.is_on(), "systemd has not started")
        members = self.cgroup / "init.scope/cgroup.procs"
        for pid in members.read_text().split() if members.exists() else []:
            process = Path("/proc", pid)
            try:
                is_first_process = f"NSpid:\t{pid}\t1\n" in (process / "status").read_text()
            except OSError:
                continue  # A generator has ended meanwhile.
            if is_first_process and (process / "root/run/systemd/private").exists():
                self.systemd_pid = pid
                return True
        return False

    def is_on(self) -> bool:
        return self.unshare is not None and self.unshare.poll() is None

    def await_shutdown(self) -> None:
        until("the machine has shut down", lambda: not self.is_on(), SHUTDOWN_SECONDS)
        self.power_off()

    def power_off(self) -> None:
        if self.unshare is None:
            return
        self.unshare.kill()
        self.unshare.wait()
        self.unshare = None
        self.systemd_pid = ""

        until("the machine's processes have ended", lambda: "populated 0" in (self.cgroup / "cgroup.events").read_text())
        for folder, _, _ in os.walk(self.cgroup, topdown=False):
            os.rmdir(folder)

    def run(self, script: str, folder: str = "/") -> str:
        """Runs a script as the machine's root, and returns its output."""
        expect(self.is_on() and self.systemd_pid, f"the machine is off, and can't run: {script}")
        return run_on_host("nsenter", "--all", "--target", self.systemd_pid, "bash", "-euo", "pipefail", "-c", f"cd {folder}\n{script}")

    def path(self, inside: str) -> Path:
        return self.root / inside.removeprefix("/")

    def unit_property(self, unit: str, name: str) -> str:
        return self.run(f"systemctl show --value --property {name} {unit}").strip()

    def journal(self) -> str:
        """The last lines, without those of Envoy's start."""
        lines = run_on_host("journalctl", "--no-hostname", "--directory", self.path("/var/log/journal")).splitlines()
        return "\n".join([line for line in lines if "][info][" not in line][-80:])


@contextmanager
def new_machine() -> Iterator[Machine]:
    with ExitStack() as cleanup:
        root = Path(tempfile.mkdtemp(prefix="idempotency-systemd-"))
        cleanup.callback(root.rmdir)
        cleanup.callback(run_on_host, "umount", "--lazy", root)
        run_on_host(GUEST_FILES / "create-root.sh", root)

        machine = Machine(root, own_cgroup() / root.name)
        cleanup.callback(machine.power_off)
        yield machine


def own_cgroup() -> Path:
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if " cgroup2 " in line]
    expect(mounts, "this test needs a mounted cgroup2")
    return Path(mounts[0], Path("/proc/self/cgroup").read_text().split("0::/")[1].strip())


def run_on_host(*command: str | Path) -> str:
    ended = subprocess.run(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False)
    expect(ended.returncode == 0, f"{' '.join(map(str, command))}\n{ended.stdout}{ended.stderr}")
    return ended.stdout
