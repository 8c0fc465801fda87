import json
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest


class Cluster:
    def __init__(self, ready):
        self.address = (ready["servers"], ready["key"])
        self.pids, self.config = ready["pids"], ready["config"]

    def signal(self, servers, number=signal.SIGKILL):
        for server in servers:
            os.kill(self.pids[server - 1], number)
            # The other threads go on answering until the one that got the signal has run.
            threads = Path(f"/proc/{self.pids[server - 1]}/task")
            while number == signal.SIGSTOP and not all(") T " in stat.read_text() for stat in threads.glob("*/stat")):
                time.sleep(0.005)

    def run(self, *words):
        command = [os.environ["ORDAIN"], *words, "--config", self.config]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout


@pytest.fixture
def cluster(request):
    command = [os.environ["ORDAIN"], "dev", "--json", "--exit-with-stdin"]
    command += [f"--set={setting}" for setting in getattr(request, "param", [])]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as dev:
        yield Cluster(json.loads(dev.stdout.readline()))
    assert dev.returncode in (0, 69)
