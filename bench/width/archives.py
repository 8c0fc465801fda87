"""Rows for reads, late retries and restarts, with a few large archive files and with many small ones."""

# `Table.row` calls its functions at once, so they may use a loop's variables.
# ruff: noqa: B023

from __future__ import annotations

import contextlib
import functools
import json
import multiprocessing
import multiprocessing.pool
import os
import random
import shutil
import time
from pathlib import Path
from uuid import UUID, uuid4

import ordain
from cluster import SERVERS, SINK, Cluster, new_cluster, python_one, read_from_start
from measure import (
    Figure,
    cp_and_sync,
    duration,
    during,
    elapsed,
    evict,
    files_in,
    median_ms,
    megabytes,
    o,
    rate,
    run,
    sha256sum_of_used,
    wait_until,
)
from table import Table

NOWHERE = Path(os.devnull)


def fill_in_small_files(table: Table, cluster: Cluster, count: int, *options: object) -> None:
    """A week's archive has 1,000 files or more. A tiny one writes as many in seconds, to be saved and put back."""
    saved = cluster.dir / "saved"
    saved.mkdir()
    names: set[str] = set()

    def save() -> None:
        for file in cluster.archive().glob("*.archive"):
            if file.name not in names:
                # A copy could wait for the disk, and the archive would meanwhile delete the next files.
                with contextlib.suppress(FileNotFoundError):
                    (saved / file.name).hardlink_to(file)
                    names.add(file.name)

    with multiprocessing.pool.ThreadPool(1) as pool:
        filling = pool.apply_async(cluster.fill, (table, count, 80_000, *options))
        while not filling.ready():
            save()
            time.sleep(0.01)
        filling.get()
    cluster.stop()
    save()
    o("journal", "check", saved)
    cluster.set("size", "4GiB")
    for server in 1, 2, 3:
        shutil.rmtree(cluster.archive(server))
        shutil.copytree(saved, cluster.archive(server))
        cluster.archive(server).chmod(0o700)
    cluster.start(1, 2, 3)


def cold_reads(archive: Path, count: int) -> Figure:
    evict(archive)
    files = files_in(archive)

    def work() -> None:
        for file in random.choices(files, k=count):
            with file.open("rb", buffering=0) as opened:
                os.pread(opened.fileno(), 512, random.randrange(file.stat().st_size))

    return duration(work)


def archive_rows(table: Table, cluster: Cluster, shape: str) -> None:
    archives = [cluster.archive(server) for server in (1, 2, 3)]
    data, half = bytes(256), table.seconds / 2
    with cluster.client() as client:
        token = client.retry_token()
        old = [uuid4() for _ in range(table.scaled(3000))]
        last_old = max(it.result().order for it in client.send_many((tx, [SINK], data) for tx in old))
    # Participant k gets 61 % / k² of the transactions.
    skew = "--participants", "1..1", "--participant-space", 1000, "--skew", "zipf:2"
    if shape == "week":
        fill_in_small_files(table, cluster, 1_000_000, *skew)
    else:
        cluster.fill(table, 3_000_000, 250_000, "--data-bytes", 256, *skew)
    time.sleep(1.5)
    os.sync()
    about = f"{len(files_in(archives[0]))} files, {megabytes(archives[0])}"

    def cat() -> Figure:
        evict(archives[0])
        return duration(lambda: run("cat", *files_in(archives[0]), output=NOWHERE))

    with cluster.client() as client, ordain.Reader(SERVERS, cluster.key, timeout=30) as reader:
        for name, participant in ("busy", 1), ("medium", 8), ("rare", 100):
            count = client.send(uuid4(), [participant], data).parts[0].seq

            def catch_up() -> Figure:
                evict(*archives)
                began = time.perf_counter()
                read = read_from_start(cluster.key, participant, count, 8)
                took = (time.perf_counter() - began) * count / read
                return Figure(took, "s", f"{count:,} transactions, cold; {about}" + "; scaled" * (read < count))

            beside = (
                ("a cold pread for each", lambda: cold_reads(archives[0], count)) if name == "rare" else ("cat", cat)
            )
            table.row(f"{shape}/catch-up/{name}", catch_up, *beside)

        def query() -> Figure:
            count = table.scaled(300_000)
            took = elapsed(
                lambda: o("query", "participant", 1, "--from", 1, "--limit", count, "--json", output=NOWHERE)
            )
            return Figure(count / took, "/s")

        def subscribe() -> Figure:
            return Figure(rate(lambda: read_from_start(cluster.key, 1, table.scaled(300_000), 8)).value, "/s")

        table.row(f"{shape}/query", query, "a subscription in Python", subscribe)

        def look_up(tx: UUID, is_known: bool = True) -> None:
            assert (reader.tx(tx) is not None) == is_known

        def retry(sender: ordain.Client, tx: UUID) -> None:
            assert sender.send(tx, [SINK], data, retry_token=token).order <= last_old

        def retry_all(transactions: list[UUID], with_token: str | None) -> int:
            """As a program does that sends its outbox again. It stops sending after a while."""
            pending, done = 0, 0
            for tx, _ in zip(transactions, during(table.seconds * 2), strict=False):
                while pending - done >= 100 or not client.submit(tx, [SINK], data, retry_token=with_token):
                    done += sum(bool(it.result()) for it in client.poll(0.05))
                pending += 1
            while done < pending:
                done += sum(bool(it.result()) for it in client.poll(0.05))
            return done

        def new_ids() -> list[UUID]:
            return [uuid4() for _ in old]

        recent = client.send(uuid4(), [SINK], data).tx
        in_memory = "a recent one", lambda: median_ms(lambda: look_up(recent), half / 2)
        new_one = "a new send", lambda: python_one(client.send, SINK, 256, half / 2)
        new_many = "new sends, 100 in flight", lambda: rate(lambda: retry_all(new_ids(), None))
        unused, third = iter(old), len(old) // 3

        def cold_look_up() -> Figure:
            evict(*archives)
            return Figure(elapsed(lambda: look_up(old[-1])) * 1e3, "ms")

        table.row(f"{shape}/by-id/old-cold", cold_look_up, *in_memory)
        table.row(f"{shape}/by-id/old", lambda: median_ms(lambda: look_up(random.choice(old)), half), *in_memory)
        table.row(f"{shape}/by-id/unknown", lambda: median_ms(lambda: look_up(uuid4(), False), half), *in_memory)
        table.row(
            f"{shape}/retry/ordered-one", lambda: median_ms(lambda: retry(client, next(unused)), half, third), *new_one
        )
        table.row(f"{shape}/retry/ordered-many", lambda: rate(lambda: retry_all(old[third:], token)), *new_many)
        late_send = functools.partial(client.send, retry_token=token)
        table.row(f"{shape}/retry/unordered-one", lambda: python_one(late_send, SINK, 256, half), *new_one)
        table.row(f"{shape}/retry/unordered-many", lambda: rate(lambda: retry_all(new_ids(), token)), *new_many)


def restart_rows(table: Table, cluster: Cluster, shape: str) -> None:
    def after_kill(*servers: int) -> Figure:
        cluster.await_health()
        cluster.kill(*servers)
        return duration(lambda: cluster.start(*servers))

    def has_whole_archive() -> bool:
        archive = json.loads(o("status", "--json").splitlines()[2])["archive"]
        return bool(archive["oldest"] == 1 and archive["missing"] == 0)

    def with_empty_disk() -> Figure:
        cluster.await_health()
        cluster.kill(3)
        shutil.rmtree(cluster.archive(3))
        shutil.rmtree(cluster.journal(3).parent)
        ready = elapsed(lambda: cluster.start(3))
        rest = elapsed(lambda: wait_until(has_whole_archive, 40, pause=0.1))
        return Figure(ready + rest, "s", f"ready after {ready:.2f} s, and then fetches the archive")

    hash_journal = (
        "sha256sum of a journal's bytes in use",
        functools.cache(lambda: sha256sum_of_used(cluster.journal())),
    )
    table.row(f"{shape}/restart/one", lambda: after_kill(3), *hash_journal)
    table.row(f"{shape}/restart/all", lambda: after_kill(1, 2, 3), *hash_journal)
    table.row(
        f"{shape}/restart/empty-disk",
        with_empty_disk,
        "cp and sync of the archive",
        lambda: cp_and_sync(cluster.archive()),
    )


def large_archives(table: Table) -> None:
    for shape, profile, size in ("archive", "standard", "4GiB"), ("week", "laptop", "2MiB"):
        if table.wants(shape):
            with new_cluster(profile, size) as cluster:
                archive_rows(table, cluster, shape)
                restart_rows(table, cluster, shape)
