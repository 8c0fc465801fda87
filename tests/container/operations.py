"""Runs the commands of docs/operate/kubernetes.md under load, and checks every answer. `run.sh kubernetes` starts it."""

import json
import re
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path

from cluster import Cluster, api
from runc import MANIFESTS, WORK, play, sh, start_network, wait_for

PAGE = Path("docs/operate/kubernetes.md").read_text()
PROGRAM, HOME = str(WORK / "root/usr/bin/ordain"), WORK / "operator"
followed = set()


def blocks(heading):
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def run(line):
    command = ["timeout", "240", "bash", "-eo", "pipefail", "-c", line]
    return subprocess.run(command, cwd=HOME, capture_output=True, text=True, check=False)


def out(line):
    done = run(line)
    assert done.returncode == 0 and not cluster.failure, f"{line}\n{done.stdout}{done.stderr}"
    return done.stdout


def follow(heading, index=0, instance=""):
    """Runs a block of the page, and returns what its commands have said."""
    followed.add(blocks(heading)[index])
    said = ""
    text = blocks(heading)[index].replace("|\n", "|").replace("key end", "key end --quiet-for 3s")
    text = (
        text.replace("$id", instance)
        .replace("$at", "/backups/resize-1")
        .replace("do\n", "do")
        .replace("\ndone", "; done")
    )
    for line in text.splitlines():
        assert "--force" not in line
        if "# repeat until it passes" in line:
            wait_for(line, lambda line=line: run(line).returncode == 0)
        elif "# only shows the cut" in line:
            done = run(line)
            assert done.returncode == 2, done
            said += done.stderr
        else:
            said += out(line)
    return said


def status():
    return json.loads(out("kubectl exec ordain-1 -- /usr/bin/ordain status --json").splitlines()[0])


def begin(line):
    """Starts a command that is expected to wait. Returns it, and a function for what it has said."""
    log = WORK / f"waits-{time.monotonic_ns()}"
    with open(log, "w") as file:
        cluster.processes.append(subprocess.Popen(line.split(), cwd=HOME, stdout=file, stderr=file))
    return cluster.processes[-1], log.read_text


def is_ready(n):
    conditions = (api(f"/api/v1/namespaces/default/pods/ordain-{n}") or {}).get("status", {}).get("conditions", [])
    return any((it["type"], it["status"]) == ("Ready", "True") for it in conditions)


class Load:
    """The load generator, and beside it one transaction after the other, whose answers are kept."""

    def __init__(self):
        self.key, self.servers, self.answers, self.failures, self.paused = "billing.key", 3, [], [], threading.Lock()
        self.generator = None
        cluster.thread(self.send)

    def command(self, words):
        servers = ",".join(f"ordain-{n + 1}.ordain" for n in range(self.servers))
        return [PROGRAM, *words.split(), "--servers", servers, "--key", HOME / self.key]

    def send(self):
        while not cluster.is_over:
            with self.paused:
                if not self.generator or self.generator.poll() is not None:
                    load = self.command("load --rate 500 --duration 10s")
                    self.generator = subprocess.Popen(load, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
                    cluster.processes.append(self.generator)
                order = self.command("order --participants 7 --json --timeout 10s")
                done = subprocess.run(order, capture_output=True, text=True, check=False)
                if done.returncode == 0:
                    self.answers.append(json.loads(done.stdout))
                else:
                    self.failures.append(done.stderr)
            time.sleep(0.1)

    def goes_on(self, despite_failures=False):
        count = len(self.answers)
        wait_for(f"more answers; {self.failures[-1:]}", lambda: len(self.answers) >= count + 5)
        assert despite_failures or not self.failures, self.failures
        self.failures.clear()

    def check(self):
        """Every answer is in the order, under its number."""
        answers = {it["order"]: it["tx"] for it in self.answers[:]}
        stream = "kubectl exec ordain-1 -- /usr/bin/ordain query stream --from 1 --follow --json --timeout 60s"
        order = [json.loads(line) for line in out(f"{stream} --limit {max(answers)}").splitlines()]
        assert [it["order"] for it in order] == list(range(1, max(answers) + 1))
        assert all(order[number - 1]["tx"] == tx for number, tx in answers.items())
        assert len(order) > 2 * len(answers), "the load generator has taken part"


def a_rollout_and_a_drain_wait_while_a_pod_is_down(load):
    cluster.down.add("ordain-1")
    wait_for("pod 1 to be down", lambda: not is_ready(1))
    before = cluster.uids()
    drain, drained = begin("kubectl drain node-2")
    wait_for("the drain to be refused", lambda: "disruption budget" in drained())
    drain.kill()
    out("kubectl uncordon node-2 && kubectl rollout restart statefulset/ordain")
    rollout, said = begin("./kube.sh rollout")
    wait_for(
        "the rollout to say why it waits", lambda: "waiting: not ready: ordain-1" in said().partition("evicted")[2]
    )
    load.goes_on()
    assert all(cluster.uids()[name] == before[name] for name in ["ordain-2", "ordain-3"])
    cluster.down.clear()
    assert rollout.wait(300) == 0, said()
    assert not set(cluster.uids().values()) & set(before.values())


def a_server_stays_if_it_is_evicted_before_a_dead_node_is_noticed(load):
    cluster.dead.add("ordain-1")
    wait_for("server 1 to be dead", lambda: run("kubectl exec ordain-2 -- /usr/bin/ordain status --check").returncode)
    out("kubectl rollout restart statefulset/ordain")
    rollout, said = begin("./kube.sh rollout")
    wait_for("the rollout to ask the servers", lambda: "must not stop" in said())
    rollout.kill()
    drain, _ = begin("kubectl drain node-2")
    wait_for("the eviction", lambda: "ordain-2" not in cluster.uids())
    # Longer than a server stays by default.
    until = time.monotonic() + 32
    while time.monotonic() < until:
        load.goes_on()
    cluster.dead.clear()
    assert drain.wait(120) == 0
    out("kubectl uncordon node-2")
    follow("Upgrade, or change a setting", 0)


def a_setting_changes_and_a_volume_is_lost(load):
    config = HOME / "d/ordain.toml"
    config.write_text(config.read_text().replace('"100GiB"', '"100GiB"\nage = "3d"'))
    follow("Upgrade, or change a setting", 1)
    assert 'archive.age = "3d"' in out("kubectl exec ordain-3 -- /usr/bin/ordain config show")
    follow("Replace a lost volume")


def rights_and_the_cluster_key_change(load):
    old = status()["keys"]["current"]
    foreign = run("ordain init e && ORDAIN_CONFIG=e/ordain.toml ./kube.sh secret")
    assert foreign.returncode == 1 and "shares no key" in foreign.stderr, foreign
    follow("Change keys and rights", 0)
    read = [*load.command("query stream --limit 1")[:-1], HOME / "audit.key"]
    wait_for("the new right", lambda: subprocess.run(read, capture_output=True, check=False).returncode == 0)
    follow("Change keys and rights", 1)
    load.key = "billing-2.key"
    follow("Change keys and rights", 2)
    wait_for("the old key to end", lambda: status()["keys"]["old"] is None)
    assert status()["keys"]["current"] != old


def all_volumes_are_lost_and_restored(load):
    follow("Back up, and copy the archive")
    load.goes_on()
    copied = load.answers[-1]["order"]
    wait_for("the archive", lambda: status()["archive"]["synced"] >= copied)
    out("kubectl create job again --from cronjob/ordain-copy-archive")
    out("kubectl wait --for condition=complete --timeout 2m job/again")
    load.goes_on()
    instance, pods = status()["instance"], {f"ordain-{n}" for n in [1, 2, 3]}
    cluster.down |= pods
    wait_for("all pods to be down", lambda: not any(is_ready(n) for n in [1, 2, 3]))
    for state in WORK.glob("claim-*/state-*"):
        shutil.rmtree(state)
    cluster.down.clear()
    assert instance in follow("Restore", 0)
    with load.paused:
        lost, load.answers = load.answers, []
    said = follow("Restore", 1, instance)
    load.goes_on(despite_failures=True)
    cut = int(re.search(rf"{instance} after number (\d+)", said)[1])
    assert cut >= copied
    load.answers += [it for it in lost if it["order"] <= cut]


def three_servers_become_five(load):
    instance = status()["instance"]
    follow("Resize", 0, instance)
    with open(HOME / "d/ordain.toml", "a") as config:
        config.writelines(
            f'[[server]]\nid = {n}\nhost = "ordain-{n}.ordain"\npeer_port = 7100\nclient_port = 7101\n' for n in [4, 5]
        )
    out("sed -i 's/replicas: 3/replicas: 5/' kubernetes.yaml")
    load.servers = 5
    follow("Resize", 1, instance)
    load.goes_on(despite_failures=True)
    assert status()["servers"] == 5


def kubernetes():
    cluster.start()
    shutil.copytree(MANIFESTS, HOME)
    # The operator's machine reaches no pod.
    (WORK / "bin/ordain").write_text(f'#!/bin/sh\nexec unshare --net {PROGRAM} "$@"\n')
    sh(f"chmod +x {WORK}/bin/ordain; mount --bind {WORK}/resolv.conf /etc/resolv.conf")
    follow("Install")
    out("ordain keygen --config d/ordain.toml --client billing --write all --read all all.key && ./kube.sh secret")
    load = Load()
    load.goes_on(despite_failures=True)
    for steps in [
        a_rollout_and_a_drain_wait_while_a_pod_is_down,
        a_server_stays_if_it_is_evicted_before_a_dead_node_is_noticed,
        a_setting_changes_and_a_volume_is_lost,
        rights_and_the_cluster_key_change,
        all_volumes_are_lost_and_restored,
        three_servers_become_five,
    ]:
        begun = time.monotonic()
        steps(load)
        load.goes_on()
        load.check()
        print(f"{steps.__name__}: ok in {time.monotonic() - begun:.0f} s, at {load.answers[-1]['order']}", flush=True)
    assert len(followed) == PAGE.count("```sh"), "the test follows every block of the page"


def operations():
    try:
        kubernetes()
    finally:
        cluster.stop()


start_network()
cluster = Cluster(sys.argv[2])
play(operations)
