"""Containers of the image in runc, on a bridge with a name server. The work directory is the first argument."""

import http.client
import itertools
import json
import os
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

WORK, MANIFESTS = Path(sys.argv[1]), Path("systemd/container")
ENTRYPOINT, USER, GROUP = ["/usr/bin/ordain"], 7100, 7100
RUNC = ["runc", "--root", str(WORK / "runc")]
NODE, DOMAIN = "10.77.0.1", "test"
names, containers, numbers = {}, [], itertools.count(2)


def sh(script):
    subprocess.run(["sh", "-ec", script], check=True)


def wait_for(what, is_true):
    end = time.monotonic() + 120
    while not is_true():
        assert time.monotonic() < end, f"waited in vain for {what}"
        time.sleep(0.1)


def serve_names(server):
    while True:
        query, client = server.recvfrom(512)
        labels, at = [], 12
        while query[at]:
            labels.append(query[at + 1 : at + 1 + query[at]].decode())
            at += 1 + query[at]
        address = names.get(".".join(labels[:-1])) if labels[-1:] == [DOMAIN] else None
        has_answer = bool(address) and query[at + 2] == 1
        head = query[:2] + bytes([0x85, 0x80 if address else 0x83, 0, 1, 0, has_answer, 0, 0, 0, 0])
        record = bytes.fromhex("c00c 0001 0001 00000000 0004") + socket.inet_aton(address) if has_answer else b""
        server.sendto(head + query[12 : at + 5] + record, client)


def default_filter():
    """What Docker allows without capabilities. Before version 25, that included io_uring."""
    profile = json.loads((WORK / "seccomp.json").read_text())
    arch = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    rules = []
    for rule in profile["syscalls"]:
        needs = rule.get("includes", {})
        if not needs.get("caps") and arch in needs.get("arches", [arch]):
            rules.append(rule | {"names": [name for name in rule["names"] if not name.startswith("io_uring")]})
    return {"defaultAction": profile["defaultAction"], "syscalls": rules}


class Container:
    """The image at a new address, without capabilities, on a read-only root. A volume is `NAME:PATH[:ro]`."""

    def __init__(self, args, env, volumes):
        n = next(numbers)
        self.name, self.address, self.dir = f"ordain-{os.getpid()}-{n}", f"10.77.0.{n}", WORK / f"container-{n}"
        self.dir.mkdir()
        net = self.dir / "net"
        sh(f"""touch {net}; unshare --net={net} ip link set lo up
            ip link add v{n} up master switch type veth peer name eth0 netns {net}
            nsenter --net={net} sh -ec 'ip addr add {self.address}/24 dev eth0; ip link set eth0 up'""")
        mounts = [
            {"destination": at, "type": kind, "source": kind} for at, kind in [("/proc", "proc"), ("/dev", "tmpfs")]
        ]
        for volume in [*volumes, "resolv.conf:/etc/resolv.conf:ro"]:
            name, path, *options = volume.split(":")
            if not (WORK / name).exists():
                sh(f"cp -a {WORK}/root{path} {WORK / name}")
            mounts.append({"destination": path, "source": str(WORK / name), "options": ["bind", *options]})
        process = {
            "args": ENTRYPOINT + args,
            "env": [f"{name}={value}" for name, value in env.items()],
            "cwd": "/",
            "user": {"uid": USER, "gid": GROUP},
            "capabilities": {},
            "noNewPrivileges": True,
            "rlimits": [{"type": "RLIMIT_MEMLOCK", "soft": 65536, "hard": 65536}],
        }
        namespaces = [{"type": kind} for kind in ["pid", "ipc", "uts", "mount"]] + [
            {"type": "network", "path": str(net)}
        ]
        linux = {"namespaces": namespaces, "seccomp": default_filter()}
        root = {"path": str(WORK / "root"), "readonly": True}
        spec = {"ociVersion": "1.0.2", "root": root, "process": process, "mounts": mounts, "linux": linux}
        (self.dir / "config.json").write_text(json.dumps(spec))
        with open(self.dir / "out", "w") as out, open(self.dir / "log", "w") as log:
            command = [*RUNC, "run", "--bundle", self.dir, self.name]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=log)
        containers.append(self)

    def wait_log(self, words, file="log"):
        def is_said():
            assert self.process.poll() is None, f"{self.name} has ended"
            return words in (self.dir / file).read_text()

        wait_for(f"`{words}` from {self.name}", is_said)

    def output(self):
        assert self.process.wait(120) == 0, f"{self.name} failed"
        return (self.dir / "out").read_text()

    def passes(self, command):
        done = subprocess.run([*RUNC, "exec", self.name, *command], input="", capture_output=True, check=False)
        return done.returncode == 0

    def get(self, port, path):
        try:
            connection = http.client.HTTPConnection(self.address, port, timeout=30)
            connection.request("GET", path)
            return connection.getresponse().status
        except OSError:
            return None


def remove_all():
    for container in containers:
        if container.process.poll() is None:
            subprocess.run([*RUNC, "delete", "--force", container.name], check=False)
            container.process.wait()


def start_network():
    sh(f"""ip link set lo up; ip link add switch up address 02:00:00:00:00:01 type bridge
        ip addr add {NODE}/24 dev switch
        printf 'nameserver {NODE}\\nsearch {DOMAIN}\\noptions ndots:5\\n' >{WORK}/resolv.conf""")
    name_server = socket.socket(type=socket.SOCK_DGRAM)
    name_server.bind((NODE, 53))
    threading.Thread(target=serve_names, args=[name_server], daemon=True).start()


def play(steps):
    containers.clear()
    try:
        steps()
    except BaseException:
        for container in containers[-8:]:
            print(f"--- {container.name}", *(container.dir / "log").read_text().splitlines()[-12:], sep="\n")
        raise
    finally:
        remove_all()
    print(f"{steps.__name__}: ok", flush=True)
