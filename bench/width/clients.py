"""Rows for sends, calls and subscriptions, through each language and the gateway.

To subscribe to `one`, a client sends a transaction and waits until its subscription has it. For `many`, it reads a
stored sequence from the start, over and over.
"""

# `Table.row` calls its functions at once, so they may use a loop's variables.
# ruff: noqa: B023
# A run has few `Clients`, so their cached methods keep little alive.
# ruff: noqa: B019

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import random
import signal
import statistics
import subprocess
import time
import urllib.request
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any
from uuid import uuid4

import ordain
from cluster import ECHO, IN_FLIGHT, SERVERS, SINK, Cluster, new_cluster, python_many, python_one, read_from_start
from databases import replica
from measure import Figure, cpu_seconds, during, rate, rate_of, run, running, wait_until
from table import Table

HERE = Path(__file__).parent
SIZES = (16, 1000, 64000)
GATEWAY = "http://127.0.0.1:7080"
SECRET = "the-secret-of-a-benchmark"
# What `ordain load` offers to keep IN_FLIGHT requests in flight, by payload size.
FLOOD = {16: 900_000, 1000: 250_000, 64000: 6000}
SILENT: dict[str, Any] = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


def wrk_script(name: str) -> str:
    return (HERE / f"{name}.lua").read_text() + (HERE / "summary.lua").read_text()


class Clients:
    """Each of `python`, `asyncio`, `java`, `gateway` and `load` does a verb in a mode, with payloads of a size."""

    def __init__(self, table: Table, cluster: Cluster, stack: contextlib.ExitStack) -> None:
        self.table, self.cluster, self.stack = table, cluster, stack
        self.seconds = table.seconds
        self.client = stack.enter_context(cluster.client())
        self.unused_participants = iter(range(6000, 7000))
        stack.enter_context(replica(cluster, ECHO))

    @functools.cache
    def stored(self, size: int) -> tuple[int, int]:
        """A participant with transactions to read, and their number."""
        participant, count = next(self.unused_participants), self.table.scaled(min(100_000, 50_000_000 // size))
        python_many(self.client.send_many, participant, size, range(count))
        return participant, count

    def target(self, verb: str, mode: str, size: int) -> tuple[int, int]:
        if verb != "subscribe":
            return (ECHO if verb == "call" else SINK), 0
        return (next(self.unused_participants), 0) if mode == "one" else self.stored(size)

    @functools.cache
    def load(self, verb: str, mode: str, size: int) -> Figure:
        workload = {"send": "sends", "subscribe": "subscribers"}.get(verb)
        what = ("--workload", workload, "--participants", "1..1") if workload else ("--service", ECHO)
        options = *what, "--data-bytes", size, "--warmup", "0s", "--clients", IN_FLIGHT // 64
        if mode == "one":
            report = self.cluster.load(
                300 if size <= 1000 else 100, self.seconds * 0.7, "--arrival", "uniform", *options
            )
            return Figure(report["service_us"]["p50"] / 1e3, "ms")
        offered = self.table.scaled(FLOOD[size] if verb == "send" else min(FLOOD[size], 250_000))
        # The run goes on until all that was offered is answered, and the rate includes that time.
        ordered = self.cluster.load(offered, self.seconds * 0.7, *options)["ordered_per_s"]
        return Figure(ordered, "/s", "not saturated" * (ordered > 0.95 * offered))

    def python(self, verb: str, mode: str, size: int) -> Figure:
        client, (participant, stored) = self.client, self.target(verb, mode, size)
        if verb == "subscribe" and mode == "many":
            read = functools.partial(read_from_start, self.cluster.key, participant, stored, self.seconds)
            return rate(lambda: sum(read() for _ in during(self.seconds * 0.7)))
        if verb == "subscribe":
            with ordain.Subscription(SERVERS, self.cluster.key, participant) as feed:
                return python_one(
                    lambda *tx: (client.send(*tx), feed.next_batch()), participant, size, self.seconds / 2
                )
        if mode == "one":
            return python_one(getattr(client, verb), participant, size, self.seconds / 2)
        return python_many(getattr(client, f"{verb}_many"), participant, size, during(self.seconds))

    def asyncio(self, verb: str, mode: str, size: int) -> Figure:
        participant, stored = self.target(verb, mode, size)
        key, data = self.cluster.key, random.randbytes(size)

        async def read() -> int:
            count = 0
            async with ordain.AsyncSubscription(SERVERS, key, participant) as feed:
                while count < stored:
                    count += len([tx.data for tx in await feed.next_batch()])
            return count

        async def one(work: Callable[[], Awaitable[object]]) -> Figure:
            times = []
            for _ in during(self.seconds / 2):
                began = time.perf_counter()
                await work()
                times.append(time.perf_counter() - began)
            return Figure(statistics.median(times) * 1e3, "ms")

        async def many(work: Callable[[], Awaitable[object]]) -> Figure:
            async def task(deadline: float) -> int:
                count = 0
                while time.monotonic() < deadline:
                    await work()
                    count += 1
                return count

            began, cpu = time.monotonic(), time.process_time()
            counts = await asyncio.gather(*(task(began + self.seconds) for _ in range(IN_FLIGHT)))
            return rate_of(sum(counts), time.monotonic() - began, time.process_time() - cpu)

        async def write() -> Figure:
            async with ordain.AsyncClient(SERVERS, key, timeout=30) as client:
                if verb != "subscribe":
                    send = getattr(client, verb)
                    return await (one if mode == "one" else many)(lambda: send(uuid4(), [participant], data))
                async with ordain.AsyncSubscription(SERVERS, key, participant) as feed:

                    async def send_and_read() -> None:
                        await client.send(uuid4(), [participant], data)
                        await feed.next_batch()

                    return await one(send_and_read)

        if verb == "subscribe" and mode == "many":
            return rate(lambda: sum(asyncio.run(read()) for _ in during(self.seconds * 0.7)))
        return asyncio.run(write())

    @functools.cached_property
    def jvm(self) -> subprocess.Popen[bytes]:
        run("javac", "-cp", os.environ["JAR"], "-d", self.cluster.dir, HERE / "Width.java")
        command = "java", "-cp", f"{os.environ['JAR']}:{self.cluster.dir}", "Width", SERVERS, self.cluster.key
        return self.stack.enter_context(running(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0))

    def ask_jvm(self, verb: str, mode: str, size: int, seconds: float) -> list[float]:
        participant, stored = self.target(verb, mode, size)
        assert self.jvm.stdin and self.jvm.stdout
        self.jvm.stdin.write(f"{verb} {mode} {participant} {size} {stored} {seconds}\n".encode())
        return [float(word) for word in self.jvm.stdout.readline().split()]

    @functools.cache
    def warm_jvm(self, verb: str) -> None:
        self.ask_jvm(verb, "many", 16, self.seconds * 1.5)

    def java(self, verb: str, mode: str, size: int) -> Figure:
        self.warm_jvm(verb)
        if mode == "one":
            return Figure(self.ask_jvm(verb, mode, size, self.seconds / 2)[0], "ms")
        return rate_of(*self.ask_jvm(verb, mode, size, self.seconds))

    @functools.cached_property
    def gateway_pid(self) -> int:
        secret = self.cluster.dir / "secret"
        secret.touch(0o600)
        secret.write_text(SECRET)
        command = os.environ["O"], "gateway", "--key", self.cluster.key, "--secret-file", secret
        process = self.stack.enter_context(running(*command, stop=signal.SIGKILL, **SILENT))
        wait_until(lambda: urllib.request.urlopen(f"{GATEWAY}/ready").read() is not None)
        return process.pid

    def gateway(self, verb: str, mode: str, size: int, most_connections: int = 250) -> Figure:
        pid, script = self.gateway_pid, self.cluster.dir / "wrk.lua"
        if verb == "subscribe":
            script.write_text(wrk_script("read"))
            connections, path = 1, "read"
            arguments: tuple[object, ...] = *self.stored(size), 1 if mode == "one" else 1000
        else:
            script.write_text(wrk_script("send"))
            connections = 1 if mode == "one" else 8 if self.table.is_tiny else most_connections
            path = f"{verb}?participants={self.target(verb, mode, size)[0]}"
            ask = urllib.request.Request(f"{GATEWAY}/v1/retry-token", headers={"Authorization": f"Bearer {SECRET}"})
            arguments = urllib.request.urlopen(ask).read().decode(), uuid4().hex, size
        cpu = cpu_seconds(pid)
        report = run("wrk", "-t1", f"-c{connections}", "-d1s", "-s", script, f"{GATEWAY}/v1/{path}", SECRET, *arguments)
        count, seconds, median, errors = map(float, report.splitlines()[-1].split())
        figure = Figure(median, "ms") if mode == "one" else rate_of(count, seconds, cpu_seconds(pid) - cpu)
        is_stored_read = verb == "subscribe" and mode == "one"
        return figure.noting("reads a stored one" * is_stored_read).noting(f"{errors:.0f} errors" if errors else "")


def clients(table: Table) -> None:
    with new_cluster(archive_size="512MiB") as cluster, contextlib.ExitStack() as stack:
        all_clients = Clients(table, cluster, stack)
        for size in SIZES:
            # Reading comes first, before later rows push its transactions out of the archive.
            for verb in "subscribe", "send", "call":
                for mode in "many", "one":
                    # Catching up is compared with the rate at which the transactions can be written.
                    load_verb = "send" if (verb, mode) == ("subscribe", "many") else verb
                    for interface in "python", "asyncio", "java", "gateway":
                        table.row(
                            f"{interface}/{verb}/{mode}/{size}",
                            lambda: getattr(all_clients, interface)(verb, mode, size),
                            f"`load`, {load_verb}",
                            lambda: all_clients.load(load_verb, mode, size),
                        )
