"""What an operator would set up: three servers with journals, two gateways, and the manual's proxy in front."""

import contextlib
import http.client
import json
import os
import secrets
import shutil
import signal
import ssl
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import page
from harness import TIMEOUT, wait_for

ORDAIN = os.environ["ORDAIN"]
EFFORT = int(os.environ.get("ORDAIN_TEST_EFFORT", "1"))
SEED = int(os.environ.get("ORDAIN_TEST_SEED", "1"))
SERVERS = ["server-1", "server-2", "server-3"]
ADDRESSES = "127.0.0.1:7101,127.0.0.1:7103,127.0.0.1:7105"
# The ports in the proxy's configuration.
GATEWAYS = {"gateway-1": 7080, "gateway-2": 7081}
PROXY = 443

# Debian's own configuration, with the manual's file added, and with private directories for all that nginx writes.
NGINX = """mount --bind nginx /etc/nginx
for folder in /run /var/log/nginx /var/lib/nginx; do mount -t tmpfs tmpfs $folder; done
exec nginx -e stderr -g 'daemon off;'"""


@dataclass(frozen=True)
class Answer:
    status: int
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


class Processes(contextlib.ExitStack):
    """Named processes in one folder. Each appends to NAME.out and NAME.log, and is killed with its children."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.environment = dict(os.environ)
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self._commands: dict[str, Sequence[str]] = {}
        self.callback(self._end)

    def _end(self) -> None:
        self.kill(*self.running)
        # pytest shows this only for a test that fails.
        for name in self._commands:
            print(f"--- {name}", *self.log(name).splitlines()[-12:], sep="\n")

    def start(self, name: str, *command: str) -> None:
        """Without a command, it repeats the last one of that name."""
        assert name not in self.running, name
        self._commands[name] = command or self._commands[name]
        with (self.folder / f"{name}.out").open("a") as out, (self.folder / f"{name}.log").open("a") as log:
            self.running[name] = subprocess.Popen(
                self._commands[name],
                cwd=self.folder,
                env=self.environment,
                stdin=subprocess.PIPE,
                stdout=out,
                stderr=log,
                start_new_session=True,
            )

    def tell(self, name: str, lines: Sequence[str]) -> None:
        stdin = self.running[name].stdin
        assert stdin
        stdin.write("".join(f"{line}\n" for line in lines).encode())
        stdin.flush()

    def kill(self, *names: str) -> None:
        for name in names:
            if self.running[name].poll() is None:
                os.killpg(self.running[name].pid, signal.SIGKILL)
        for name in names:
            self.wait(name)

    def wait(self, name: str) -> int:
        """Closes its input, and returns its exit status."""
        self.running[name].communicate(timeout=TIMEOUT)
        return self.running.pop(name).returncode

    def assert_all_run(self) -> None:
        for name, process in self.running.items():
            assert process.poll() is None, f"{name} has ended: {self.log(name)[-1000:]}"

    def output(self, name: str) -> str:
        return (self.folder / f"{name}.out").read_text()

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text()

    def run(self, *command: str) -> str:
        done = subprocess.run(
            command, cwd=self.folder, env=self.environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def start_replica(self, servers: str, key: str, name: str = "a") -> None:
        program = str(Path(__file__).with_name("replica.py"))
        self.start(f"replica-{name}", sys.executable, program, servers, key, f"{name}.db", name)


class Site(Processes):
    def open(self) -> None:
        self.secret = secrets.token_urlsafe()
        (self.folder / "shop.secret").touch(0o600)
        (self.folder / "shop.secret").write_text(self.secret)
        self.run(ORDAIN, "init", ".", "--journal", "--base-port", "7100")
        self.ordain("keygen --client shop shop.key")
        for number, name in enumerate(SERVERS, 1):
            self.start(
                name, ORDAIN, "serve", "--config", "ordain.toml", "--id", str(number), "--set", "act.allowed=all"
            )
        for name, port in GATEWAYS.items():
            files = ["--key", "shop.key", "--secret-file", "shop.secret"]
            self.start(name, ORDAIN, "gateway", "--servers", ADDRESSES, *files, "--listen", f"127.0.0.1:{port}")
        self._start_proxy()
        self.wait_healthy()

    def _start_proxy(self) -> None:
        shutil.copytree("/etc/nginx", self.folder / "nginx", symlinks=True)
        (self.folder / "nginx/conf.d/ordain.conf").write_text(page.only("nginx"))
        request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=gateway"
        files = "-addext subjectAltName=IP:127.0.0.1 -keyout nginx/gateway.key -out nginx/gateway.crt"
        self.run(*request.split(), *files.split())
        self.start("nginx", "unshare", "--mount", "sh", "-ec", NGINX)

        certificate = str(self.folder / "nginx/gateway.crt")
        self._tls = ssl.create_default_context(cafile=certificate)
        self.environment |= {"SSL_CERT_FILE": certificate, "NODE_EXTRA_CA_CERTS": certificate}
        self.environment |= {"GATEWAY_URL": "https://127.0.0.1", "GATEWAY_SECRET": self.secret}

    def ordain(self, words: str) -> str:
        return self.run(ORDAIN, *words.split(), "--config", "ordain.toml")

    def wait_healthy(self) -> None:
        def is_healthy() -> bool:
            self.assert_all_run()
            check = [ORDAIN, "status", "--check", "--ignore-services", "--config", "ordain.toml"]
            if subprocess.run(check, cwd=self.folder, capture_output=True, check=False).returncode != 0:
                return False
            probes = [("/ready", port) for port in GATEWAYS.values()] + [("/openapi.json", PROXY)]
            with contextlib.suppress(ConnectionError):
                return all(self.request("GET", path, port=port).status == 200 for path, port in probes)
            return False

        wait_for("the servers, the gateways and the proxy are up", is_healthy)

    def request(
        self, method: str, path: str, body: bytes = b"", headers: Mapping[str, str] = {}, port: int = PROXY
    ) -> Answer:
        """Makes one attempt."""
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)
        if port == PROXY:
            connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=TIMEOUT, context=self._tls)
        with contextlib.closing(connection):
            connection.request(method, path, body, {"Authorization": f"Bearer {self.secret}", **headers})
            response = connection.getresponse()
            return Answer(response.status, response.read())

    def settled(self, method: str, path: str, body: bytes = b"", headers: Mapping[str, str] = {}) -> Answer:
        """Repeats a request as the manual says, until its answer is final."""
        answers = []

        def is_final() -> bool:
            answers.append(self.request(method, path, body, headers))
            return answers[-1].status not in (429, 502, 503, 504)

        wait_for(f"{path} has a final answer", is_final)
        return answers[-1]

    def first_attempt(self) -> dict[str, str]:
        """The headers of a new transaction."""
        new_id = self.settled("GET", "/v1/new-id")
        assert new_id.status == 200, new_id
        return {"Idempotency-Key": new_id.body.decode()}

    def post(self, path: str, **fields: object) -> Any:
        answer = self.settled("POST", path, json.dumps(fields).encode())
        assert answer.status == 200, answer
        return answer.json()
