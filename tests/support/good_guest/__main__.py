"""``python -m support.good_guest root|user kind|up ENDING SEED``: run one history, and fail if the host has changed."""

import json
import os
import random
import shlex
import signal
import sys
from contextlib import suppress
from pathlib import Path

from support.good_guest import workloads
from support.good_guest.host import Host
from support.waiting import until

INTERRUPT = shlex.quote(str(Path(__file__).parents[1] / "interrupt.py"))
USER_RESERVATIONS = ".cache/knarr/reserved-networks"


class History:
    def __init__(self, host, is_kind, rng):
        self.host = host
        self.is_kind = is_kind
        self.rng = rng
        self.data = f"{host.home}/data"
        self.selection = f"--state-dir {host.home}/clusters/kind" if is_kind else ""
        self.ctl = f"ctl {self.selection}"
        self.removals = []
        self.own_pids = set(host.processes())
        self.expected = host.record()

    def run(self, ending):
        self.start()
        steps = [self.add_pod, self.add_container, self.mount_disk, self.remove, self.intercept]
        steps += self.rng.choices([self.add_pod, self.add_container, self.remove], k=2)
        self.rng.shuffle(steps)
        for number, step in enumerate([self.add_pod, *steps]):
            step(number)
            self.check_mounts()
        getattr(self, f"end_by_{ending}")()
        self.check_mounts()
        self.delete()
        self.check_all()

    def start(self):
        if self.is_kind:
            config = workloads.kind_config(self.rng, self.data)
            self.host.sh("ctl kind create cluster --config=-", input=json.dumps(config))
        else:
            self.host.sh(f"ctl up --nodes {self.rng.choice([1, 1, 2])}")
        self.host.sh(f"{self.ctl} image from-host busybox --tag box:1")

    def add_pod(self, number):
        pod = workloads.pod(self.rng, f"p{number}", self.data, self.is_kind)
        self.host.sh(f"{self.ctl} create -f -", input=json.dumps(pod))
        self.wait(f"pod/p{number}", "Ready")
        self.removals.append(f"delete pod p{number}")

    def wait(self, name, condition):
        self.host.sh(f"{self.ctl} wait {name} --for=condition={condition} --timeout=180s || ! {self.ctl} why {name}")

    def add_container(self, number):
        flags = workloads.container_flags(self.rng, number, self.data)
        if self.rng.random() < 0.5:
            self.host.sh(f"{self.ctl} container network create n{number}")
            flags += f" --network n{number}"
        self.host.sh(f"{self.ctl} container run -d --name c{number} --stop-timeout 1 {flags} box:1 busybox sleep 3600")
        self.removals.append(f"container rm -fv c{number}")

    def remove(self, _):
        if self.removals:
            removal = self.removals.pop(self.rng.randrange(len(self.removals)))
            self.host.sh(f"{self.ctl} {removal}")

    def mount_disk(self, _):
        """The user mounts a disk while workloads use the directory around it."""
        self.host.as_root(f"mount -t tmpfs later {self.data}/plain/later")
        self.expected |= {fact for fact in self.host.mounts() if fact.startswith(f"mount {self.data}/plain/later ")}

    def intercept(self, _):
        pod = workloads.pod(self.rng, "app", self.data, self.is_kind)
        labels = {"app": "app"}
        template = {"metadata": {"labels": labels}, "spec": {**pod["spec"], "hostNetwork": False}}
        spec = {"selector": {"matchLabels": labels}, "template": template}
        deployment = {**pod, "apiVersion": "apps/v1", "kind": "Deployment", "spec": spec}
        self.host.sh(f"{self.ctl} create -f -", input=json.dumps(deployment))
        self.wait("deployment/app", "Available")
        end = self.rng.choice(["true", "kill -TERM $0; exec sleep 3600", "kill -KILL $0; exec sleep 3600"])
        command = f"exec {self.ctl} intercept deployment/app -- sh -c 'ls -d /scratch; exec >&- 2>&-; {end}' $$ 2>&1"
        output = self.host.sh(command, check=False)
        assert "/scratch" in output.splitlines(), output

    def end_by_deletion(self):
        """Every history ends with a deletion, so nothing precedes it."""

    def end_by_stop(self):
        self.host.sh(f"{self.ctl} down --timeout {self.rng.choice([0, 2])}")
        self.check_all(keeps_state=True)

    def end_by_restart(self):
        self.host.sh(f"{self.ctl} down --timeout 0; {self.ctl} up")

    def end_by_logout(self):
        self.signal_all(signal.SIGTERM)

    def end_by_crash(self):
        self.signal_all(signal.SIGKILL)

    def end_by_killed_purge(self):
        print(self.host.sh(f"python {INTERRUPT} SIGKILL {self.rng.randrange(20)} {self.selection} down --purge"))

    def signal_all(self, number):
        """In this PID namespace, all other processes are the cluster's."""
        for pid in self.host.processes().keys() - self.own_pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def delete(self):
        ways = ["ctl kind delete cluster", "ctl kind delete clusters --all"] if self.is_kind else []
        self.host.sh(self.rng.choice([*ways, f"{self.ctl} down --purge"]))

    def check_mounts(self):
        """While the cluster runs, it may have mounts only in its state directory."""
        expected = {fact for fact in self.expected if fact.startswith("mount ")}
        found = {fact for fact in self.host.mounts() if not self.is_state(fact)}
        assert found == expected, describe(expected, found)

    def is_state(self, fact):
        return fact.split()[1].startswith((f"{self.host.home}/state/", f"{self.host.home}/clusters/"))

    def is_allowed(self, fact, keeps_state):
        """Whether docs/reference/host.md says that this stays."""
        if fact.startswith(f"file {self.host.home}/.kube/config "):
            return True
        is_reservation = fact.startswith(("file /run/knarr-networks/", f"file {self.host.home}/{USER_RESERVATIONS}/"))
        return keeps_state and fact.startswith("file ") and (self.is_state(fact) or is_reservation)

    def check_all(self, keeps_state=False):
        with suppress(AssertionError, TimeoutError):  # the comparison names the processes that do not exit
            until(lambda: self.host.processes().keys() == self.own_pids, timeout_s=60)
        found = {fact for fact in self.host.record() if not self.is_allowed(fact, keeps_state)}
        assert found == self.expected, describe(self.expected, found)


def describe(expected, found):
    lost = [f"lost: {fact}" for fact in sorted(expected - found)]
    left = [f"left: {fact}" for fact in sorted(found - expected)]
    return "\n".join(["the host has changed", *lost[:30], *left[:30]])


def main(who, cluster, ending, seed):
    assert os.getppid() == 1 and os.getpid() < 200, "a history signals all processes, so it needs a new PID namespace"
    with Host(who == "root") as host:
        history = History(host, cluster == "kind", random.Random(f"{who} {cluster} {ending} {seed}"))
        try:
            history.run(ending)
        finally:
            history.signal_all(signal.SIGKILL)


if __name__ == "__main__":
    main(*sys.argv[1:])
