"""The table: selects, measures and prints rows."""

from __future__ import annotations

import contextlib
import fnmatch
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from measure import Figure, running


class Table:
    def __init__(self, patterns: list[str], is_tiny: bool, perf_dir: Path | None) -> None:
        self.patterns = [pattern.split("/") for pattern in patterns] or [["*"]]
        self.is_tiny = is_tiny
        self.perf_dir = perf_dir
        self.seconds = 0.2 if is_tiny else 1.0
        self.failures = 0

    def scaled(self, count: int) -> int:
        return max(count // 100, 2) if self.is_tiny else count

    def wants(self, *names: str) -> bool:
        """Whether any selected row can begin with one of these names."""
        return any(all(map(fnmatch.fnmatch, name.split("/"), parts)) for name in names for parts in self.patterns)

    def row(self, name: str, measure: Callable[[], Figure], beside: str, baseline: Callable[[], Figure]) -> None:
        words = name.split("/")
        if not any(len(parts) <= len(words) and all(map(fnmatch.fnmatch, words, parts)) for parts in self.patterns):
            return
        try:
            with self.profiled(name):
                got = measure()
            base = baseline()
            gap = base.value / got.value if got.unit == "/s" else got.value / base.value
            beside += f" ({base.note})" if base.note else ""
            print(f"| {name} | {got} | {base} | {gap:.1f} | {beside} | {got.note} |", flush=True)
        except Exception as error:  # noqa: BLE001 - The other rows still run.
            self.failures += 1
            print(f"| {name} | failed | | | {beside} | {' '.join(repr(error).split())[:400]} |", flush=True)

    @contextlib.contextmanager
    def profiled(self, name: str) -> Iterator[None]:
        if self.perf_dir is None:
            yield
            return
        output = self.perf_dir / f"{name.replace('/', '_')}.perf"
        with running("perf", "record", "--all-cpus", "--quiet", "--no-buildid", "-o", output, stop=signal.SIGINT):
            time.sleep(0.4)
            yield
