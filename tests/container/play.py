"""Does with the manifests what Compose and Kubernetes would, in namespaces of its own. `run.sh` starts it."""

import http.client
import itertools
import json
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import yaml

WORK, MANIFESTS = Path(sys.argv[1]), Path("systemd/container")
IMAGE = json.loads((WORK / "image.json").read_text())["OCIv1"]["config"]
USER, GROUP = map(int, IMAGE["User"].split(":"))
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
            "args": IMAGE["Entrypoint"] + args,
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


def order(run):
    return json.loads(run("order", "--participants", "4200000001", "--timeout", "30s", "--json"))["order"]


def remove_all():
    for container in containers:
        if container.process.poll() is None:
            subprocess.run([*RUNC, "delete", "--force", container.name], check=False)
            container.process.wait()


def dev():
    container = Container(["dev", "--json"], {}, ["tmp:/tmp"])
    container.wait_log("instance", "out")
    container.wait_log("falling back to plain sockets")
    container.process.terminate()
    container.output()


def compose():
    services = yaml.safe_load((MANIFESTS / "compose.yaml").read_text())["services"]
    cli = services.pop("cli")

    def run(*args):
        return Container(list(args), cli["environment"], cli["volumes"]).output()

    run("init", "/etc/ordain", "--hosts", ",".join(services))
    servers = {name: Container(it["command"], it["environment"], it["volumes"]) for name, it in services.items()}
    names.update({name: server.address for name, server in servers.items()})
    for name, server in servers.items():
        server.wait_log("ready: instance")
        wait_for(
            f"{name} to be healthy",
            lambda server=server, name=name: server.passes(services[name]["healthcheck"]["test"][1:]),
        )
    assert order(run) == 1
    run("keygen", "--client", "app", "/etc/ordain/app.key")


def kubernetes():
    spec = {it["kind"]: it["spec"] for it in yaml.safe_load_all((MANIFESTS / "kubernetes.yaml").read_text())}[
        "StatefulSet"
    ]
    pod = spec["template"]["spec"]
    [template], [secret], user = pod["containers"], pod["volumes"], pod["securityContext"]
    assert (user["runAsUser"], user["runAsGroup"]) == (USER, GROUP)
    ids = [spec["ordinals"]["start"] + n for n in range(spec["replicas"])]
    hosts = {n: f"ordain-{n}.{spec['serviceName']}" for n in ids}
    env = {it["name"]: it["value"] for it in template["env"] if "value" in it} | {"ORDAIN_SET_LEDGER_PROFILE": "laptop"}
    paths = {it["name"]: it["mountPath"] for it in template["volumeMounts"]}
    ports = {it["name"]: it["containerPort"] for it in template["ports"]}
    config = f"secret:{paths['config']}:ro"

    def run(*args):
        return Container(list(args), env, [config]).output()

    def start(n, **more):
        sh(f"install -d -m 2775 -g {user['fsGroup']} {WORK}/claim-{n}")
        args = [arg.replace("$(SERVER_ID)", str(n)) for arg in template["args"]]
        return Container(args, env | more, [config, f"claim-{n}:{paths['state']}"])

    def probe(n, kind):
        get = template[f"{kind}Probe"]["httpGet"]
        return pods[n].get(ports[get["port"]], get["path"])

    def wait_ready(some):
        wait_for(f"pods {some} to be ready", lambda: all(probe(n, "readiness") == 200 for n in some))

    Container(["init", "/tmp/d", "--production", "--hosts", ",".join(hosts.values())], {}, ["tmp:/tmp"]).output()
    sh(f"""mkdir -p {WORK}/secret/..1; cd {WORK}/secret; ln -s ..1 ..data
        install -m {secret["secret"]["defaultMode"]:o} -g {user["fsGroup"]} ../tmp/d/* ..1; ln -s ..data/* .""")
    pods = {n: start(n, ORDAIN_SET_BOOTSTRAP="auto") for n in ids}
    for n in ids:
        pods[n].wait_log("waiting for it")
        assert n == ids[0] or (probe(ids[0], "liveness"), probe(ids[0], "readiness")) == (200, 503)
        names[hosts[n]] = pods[n].address
        wait_for(f"pod {n} to start", lambda n=n: probe(n, "startup") == 200)
    wait_ready(ids)

    # A rolling update. Each name lags behind its pod, and one pod loses its volume.
    for number, n in enumerate(reversed(ids), 1):
        pods[n].process.terminate()
        pods[n].output()
        if number == 2:
            shutil.rmtree(WORK / f"claim-{n}")
        pods[n] = start(n)
        assert order(run) == number
        wait_ready([other for other in ids if other != n])
        pods[n].wait_log("waiting for it")
        names[hosts[n]] = pods[n].address
        wait_ready([n])
    wait_for("a healthy cluster", lambda: pods[ids[0]].passes([*IMAGE["Entrypoint"], "status", "--check"]))
    assert order(run) == len(ids) + 1


sh(f"""ip link set lo up; ip link add switch up address 02:00:00:00:00:01 type bridge; ip addr add {NODE}/24 dev switch
    printf 'nameserver {NODE}\\nsearch {DOMAIN}\\noptions ndots:5\\n' >{WORK}/resolv.conf""")
name_server = socket.socket(type=socket.SOCK_DGRAM)
name_server.bind((NODE, 53))
threading.Thread(target=serve_names, args=[name_server], daemon=True).start()
for play in [dev, compose, kubernetes]:
    containers.clear()
    try:
        play()
    except Exception:
        for container in containers:
            print(f"--- {container.name}", *(container.dir / "log").read_text().splitlines()[-20:], sep="\n")
        raise
    finally:
        remove_all()
    print(f"{play.__name__}: ok", flush=True)
