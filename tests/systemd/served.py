"""Runs the `ordain load --json` command in the arguments, and fails unless every request is ordered.

Like tests/support/retry.rs, it repeats a miss only if the host stalled meanwhile, and says so.
"""

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

STALL = 0.010
TICK = 0.001
ATTEMPTS_MAX = 10


def longest_stall(cpu, load):
    os.sched_setaffinity(0, {cpu})
    longest, due = 0, time.monotonic() + TICK
    while load.poll() is None:
        time.sleep(TICK)
        now = time.monotonic()
        longest, due = max(longest, now - due), now + TICK
    return longest


for attempt in range(1, ATTEMPTS_MAX + 1):
    load = subprocess.Popen(sys.argv[1:], stdout=subprocess.PIPE)
    cpus = os.sched_getaffinity(0)
    with ThreadPoolExecutor(len(cpus)) as pool:
        probes = [pool.submit(longest_stall, cpu, load) for cpu in cpus]
        report = json.load(load.stdout)
    stall = max(probe.result() for probe in probes)
    if report["ordered"] == report["offered"] > 0:
        sys.exit(0)
    seen = f"{report['ordered']} of {report['offered']} were ordered; the host stalled for {stall * 1e3:.1f} ms"
    if stall < STALL or attempt == ATTEMPTS_MAX:
        sys.exit(f"attempt {attempt}: {seen}")
    print(f"REPEATED: attempt {attempt}: {seen}", file=sys.stderr)
