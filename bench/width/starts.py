"""Rows for starting and idling."""

from __future__ import annotations

import functools
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable

from cluster import SINK, new_cluster
from measure import Figure, cpu_seconds, duration, median_ms, megabytes, resident_mib, run, running
from table import Table


def touch_memory(mib: float) -> Figure:
    return duration(lambda: run("dd", "if=/dev/zero", "of=/dev/null", f"bs={mib:.0f}M", "count=1", "iflag=fullblock"))


def starts(table: Table) -> None:
    def start_up(*command: object) -> Callable[[], Figure]:
        return lambda: median_ms(lambda: run(*command), table.seconds / 2)

    def dev() -> Figure:
        began = time.perf_counter()
        with running(os.environ["O"], "dev", "--json", stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            assert process.stdout
            pids = json.loads(process.stdout.readline())["pids"]
            return Figure(time.perf_counter() - began, "s", f"{sum(map(resident_mib, pids)):.0f} MiB")

    program, python = os.environ["O"], sys.executable
    imports = start_up(python, "-c", "import ordain")
    table.row("start/import", imports, "import sqlite3, uuid", start_up(python, "-c", "import sqlite3, uuid"))
    table.row("start/version", start_up(program, "--version"), "jq --version", start_up("jq", "--version"))
    table.row("start/dev", dev, "touching 360 MiB", lambda: touch_memory(360))
    if not table.wants("start/cluster", "start/order", "start/status", "start/rejoin", "idle"):
        return
    with new_cluster(starts=False) as cluster:

        def allocated() -> Figure:
            return Figure(int(re.findall(r"allocated (\d+) MiB", cluster.log(1).read_text())[0]), "MiB")

        def idle() -> Figure:
            pid = cluster.servers[1].pid
            time.sleep(table.seconds)
            before = cpu_seconds(pid)
            time.sleep(2 * table.seconds)
            share = (cpu_seconds(pid) - before) / (2 * table.seconds)
            return Figure(resident_mib(pid), "MiB", f"{share:.1%} of a CPU; journal {megabytes(cluster.journal())}")

        def rejoin() -> Figure:
            cluster.kill(3)
            return duration(lambda: cluster.start(3))

        first_start = duration(lambda: cluster.start(1, 2, 3))
        table.row(
            "start/cluster", lambda: first_start, "touching its memory", lambda: touch_memory(3 * allocated().value)
        )
        cluster.await_health()
        table.row("idle/memory", idle, "what it says it allocates", allocated)
        version = "ordain --version", functools.cache(start_up(program, "--version"))
        table.row("start/order", start_up(program, "order", "--participants", SINK), *version)
        table.row("start/status", start_up(program, "status"), *version)
        table.row("start/rejoin", rejoin, "touching its memory", lambda: touch_memory(allocated().value))
