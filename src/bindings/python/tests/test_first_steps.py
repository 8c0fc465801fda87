"""The first steps need no settings."""

import os
import sqlite3
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import uuid4

import ordain
import pytest
from conftest import replica

NO_SERVER = "127.0.0.1:1"


def order(*flags, **variables):
    command = [os.environ["ORDAIN"], "order", "--participants=1", "--data=x", "--timeout=60s", *flags]
    if Path("/etc/ordain").exists():
        # The host's own configuration would come first.
        command = ["unshare", "--mount", "sh", "-ec", 'mount -t tmpfs none /etc/ordain; exec "$@"', "-", *command]
    env = {f"ORDAIN_{name.upper()}": value for name, value in variables.items()}
    return subprocess.run(command, env=env, capture_output=True, text=True, check=False)


def test_commands_take_flags_then_a_configuration_then_the_exported_servers(cluster):
    servers, key = ",".join(cluster.address[0]), cluster.address[1]

    def sender(*flags, **variables):
        tx = uuid4()
        run = order(f"--tx={tx}", *flags, **variables)
        assert run.returncode == 0, run.stderr
        batch = feed.next_batch(timeout=60)
        assert [found.tx for found in batch] == [tx]
        return batch.transactions[0].sender

    dev, local = ordain.principal("dev"), ordain.principal("local")
    with ordain.Subscription(*cluster.address, 1) as feed:
        assert sender(servers=servers, key=key) == dev
        assert sender(servers=f'"{servers}"', key=f"'{key}'", config="") == dev
        assert sender("--key", key, servers=servers, key="gone.key") == dev
        assert sender("--servers", servers, servers=NO_SERVER, key=key, config="gone.toml") == dev
        assert sender("--config", cluster.config, servers=NO_SERVER, key=key) == local
        assert sender(config=cluster.config, servers=servers, key=key) == local
    assert "ORDAIN_SERVERS" not in order(config=cluster.config, servers=servers).stderr
    for run, words in [
        (order(config=cluster.config, servers=NO_SERVER), "unclear which cluster you mean"),
        (order(), "set ORDAIN_SERVERS and ORDAIN_KEY"),
        (order(servers=servers), "or set ORDAIN_KEY"),
        (order(servers="127.0.0.1:x", key=key), "ORDAIN_SERVERS: '127.0.0.1:x' is not a valid HOST:PORT"),
        (order(servers=servers, key=key, config="gone.toml"), "ORDAIN_CONFIG=gone.toml"),
        (order("--set=wire.payload=1200", servers=servers, key=key), "no configuration"),
    ]:
        assert run.returncode == 2 and words in run.stderr, run.stderr


SLOW_FIRST_SYNC = """
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

int fsync(int file) {
    static int has_slept;
    char thread[16];
    prctl(PR_GET_NAME, thread);
    if (strstr(thread, "archive") && !has_slept) {
        has_slept = 1;
        sleep(5);
    }
    return 0;
}

int fdatasync(int file) { return fsync(file); }
"""


@pytest.fixture
def late_archives(monkeypatch, tmp_path):
    """The servers of a later fixture are ready before their archives."""
    library = tmp_path / "slow.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, "-xc", "-"], input=SLOW_FIRST_SYNC, text=True, check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))


def test_dev_has_room_for_300_services(late_archives, cluster):
    def register(participant):
        with ordain.Registry(*cluster.address, timeout=60) as registry:
            registry.add_cursor(participant, "a")

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(register, range(1, 300)))
    db = sqlite3.connect(":memory:", check_same_thread=False)
    with replica(cluster, db, lambda *_: b"done", 300), ordain.Client(*cluster.address, timeout=60) as client:
        assert client.call(uuid4(), [300]) == b"done"
    db.close()
