"""Does with the image what Docker and Compose would, in namespaces of its own. `run.sh image` starts it."""

import json
import urllib.request

import yaml
from runc import ENTRYPOINT, GROUP, MANIFESTS, USER, WORK, Container, names, play, start_network, wait_for


def dev():
    container = Container(["dev", "--json"], {}, ["tmp:/tmp"])
    container.wait_log("instance", "out")
    container.wait_log("falling back to plain sockets")
    container.process.terminate()
    container.output()


def compose():
    services = yaml.safe_load((MANIFESTS / "compose.yaml").read_text())["services"]
    cli = services.pop("cli")
    gateway = services.pop("gateway")

    def run(*args):
        return Container(list(args), cli["environment"], cli["volumes"]).output()

    run("init", "/etc/ordain", "--development", "--hosts", ",".join(services))
    servers = {name: Container(it["command"], it["environment"], it["volumes"]) for name, it in services.items()}
    names.update({name: server.address for name, server in servers.items()})
    for name, server in servers.items():
        server.wait_log("ready: instance")
        wait_for(
            f"{name} to be healthy",
            lambda server=server, name=name: server.passes(services[name]["healthcheck"]["test"][1:]),
        )
    assert json.loads(run("order", "--participants", "4200000001", "--timeout", "60s", "--json"))["order"] == 1
    run("keygen", "--client", "app", "/etc/ordain/app.key")
    run("keygen", "/etc/ordain/app.secret")
    send_through(Container(gateway["command"], gateway["environment"], gateway["volumes"]))


def send_through(gateway):
    gateway.wait_log("listening on", "out")
    wait_for("the gateway to be ready", lambda: gateway.get(7080, "/ready") == 200)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    headers = {"Authorization": f"Bearer {(WORK / 'config/app.secret').read_text().strip()}"}

    def request(path, body=None):
        with opener.open(urllib.request.Request(f"http://{gateway.address}:7080{path}", body, headers)) as answer:
            return answer.read().decode()

    headers |= {"Idempotency-Key": "first", "Ordain-Retry-Token": request("/v1/retry-token")}
    assert json.loads(request("/v1/send?participants=4200000001", b"hello"))["order"] == 2
    gateway.process.terminate()
    gateway.output()


image = json.loads((WORK / "image.json").read_text())["OCIv1"]["config"]
assert (image["Entrypoint"], image["User"]) == (ENTRYPOINT, f"{USER}:{GROUP}"), image
start_network()
play(dev)
play(compose)
