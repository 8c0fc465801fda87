"""The commands and programs of the README, the concepts and the tutorials, taken from those pages. Needs root.

Only the slow builds are not run: `SHIM` serves them with the program and the wheel under test.
"""

import contextlib
import os
import re
import runpy
import select
import shlex
import shutil
import sqlite3
import subprocess
import sys
import time
from pathlib import Path

import databases
import ordain
import pytest
from test_serve import replica
from web_service import Customers, Site

ROOT = Path(__file__).parents[4]
README, CONCEPTS, BANK = "README.md", "docs/README.md", "docs/develop/postgres.md"
QUICKSTART, WEB = (f"docs/start/{name}.md" for name in ("quickstart", "web-service"))
TIMEOUT = 120

SHIM = f"""#!/bin/sh -e
case "${{0##*/}} $*" in
  "cargo build --release") mkdir -p target/release; ln -s "$ORDAIN" target/release/ordain ;;
  "cargo run --release -- "*) shift 3; exec "$ORDAIN" "$@" ;;
  "python3 -m venv venv") "{sys.executable}" -m venv --without-pip venv; ln -s "$0" venv/bin/pip ;;
  "pip install src/bindings/python")
    test -f "$2/pyproject.toml"; ln -s "{Path(ordain.__file__).parent}" "${{0%/bin/pip}}"/lib/python*/site-packages ;;
  "pip install psycopg[binary] flask gunicorn")
    ln -s "{Path(sys.executable).parent}/gunicorn" "${{0%/pip}}"
    cd "${{0%/bin/pip}}"/lib/python*/site-packages; echo "{Path(pytest.__file__).parents[1]}" >tools.pth ;;
  *) echo "the test has no shim for: ${{0##*/}} $*" >&2; exit 127 ;;
esac
"""

INSTALLATION = (
    r"systemd/package.sh\s*"
    r"|(dpkg -i|ordain (init|new-instance|status|load|hist (show|plot))|orders transactions normally:| *answered)\s.*"
)
# What is tested outside this file: a page, a pattern for its code, the file that tests it, and the words that do so.
ELSEWHERE = [
    (README, INSTALLATION, "tests/systemd/run.sh", "## Install and load-test"),
    (BANK, r"(///?|let|CREATE) .*", "tests/tidy.rs", "fn the_code_of_the_postgres_tutorial_is_that_of_the_example"),
    # These take minutes, or need a browser, so CI runs them with other options.
    (README, r"cargo test", ".ci/steps.sh", "cargo test --workspace"),
    (README, r"cargo doc --open", ".ci/steps.sh", "cargo doc -p ordain"),
    (README, r"cargo bench -p ordain-bench -- figures", ".ci/full", "ordain-bench -- figures --quick"),
    (BANK, r"sudo apt-get install postgresql", ".ci/install", "apt-get install -y -qq postgresql"),
    (BANK, r"cargo run --release --example postgres|kill -9", ".ci/run", "examples/postgres --quick"),
]
CLAIMS = []


def code_of(page):
    """Its fenced blocks, and the commands in its prose."""
    fence = re.compile(r"^ *(```+|~~~+)[^\n]*\n(.*?)^ *\1", re.DOTALL | re.MULTILINE)
    text = (ROOT / page).read_text()
    command = r"(ordain|cargo|pip|python3?|mdbook|kill|systemctl|sudo|dpkg|\S*/\S+)\s"
    inline = [it for it in re.findall(r"`([^`]+)`", fence.sub("", text)) if re.match(command, it)]
    return [block for _, block in fence.findall(text)] + list(dict.fromkeys(inline))


def find(page, start):
    found = [it for it in code_of(page) if it.startswith(start)]
    assert len(found) == 1, f"{page} has {len(found)} pieces of code that begin with {start!r}"
    return found[0]


def claims(page, *starts):
    """Gives a test, as `code`, the blocks and inline commands of a page that begin with these words."""
    CLAIMS.extend((page, start) for start in starts)
    return pytest.mark.parametrize("code", [[(page, start) for start in starts]], ids=[page], indirect=True)


@pytest.fixture
def code(request):
    return [find(*claim) for claim in request.param]


def is_tested_elsewhere(page, text):
    def matches(part):
        return any(it == page and re.fullmatch(pattern, part, re.DOTALL) for it, pattern, *_ in ELSEWHERE)

    return matches(text) or all(matches(line.partition("#")[0].strip()) for line in text.splitlines())


def test_all_code_of_the_pages_has_a_test():
    pages = [README, CONCEPTS, BANK, *(str(path.relative_to(ROOT)) for path in ROOT.glob("docs/start/*.md"))]
    left = {(page, it) for page in pages for it in code_of(page)} - {(it[0], find(*it)) for it in CLAIMS}
    assert not [it for it in left if not is_tested_elsewhere(*it)], "claim it for a test, or add it to ELSEWHERE"
    assert not [(file, words) for *_, file, words in ELSEWHERE if words not in (ROOT / file).read_text()]


def until(holds):
    deadline = time.monotonic() + TIMEOUT
    while not (result := holds()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return result


class Shell:
    def __init__(self, bash, folder):
        self.bash, self.folder, self.typed = bash, folder, 0

    def enter(self, line):
        """Returns the exit status and the output. A job goes on writing to the file `self.output`."""
        print("$", line, file=sys.stderr, flush=True)
        self.typed += 1
        self.output = self.folder / f"output-{self.typed}"
        print(f"eval {shlex.quote(line)} </dev/null >{self.output}; echo $?", file=self.bash.stdin, flush=True)
        assert select.select([self.bash.stdout], [], [], TIMEOUT)[0], f"this does not end: {line}"
        return int(self.bash.stdout.readline()), self.output.read_text()

    def run(self, block):
        """Enters each line, and holds it to its comment. Returns the output of the last."""
        for line in block.splitlines():
            if word := re.search(r'# repeat until it begins with "(.*)"', line):
                until(lambda line=line, word=word: self.enter(line)[1].startswith(word[1]))
            status, output = self.enter(line)
            assert status == 0, f"{line}\n{output}"
            if "# prints:" in line:
                assert output.strip() == line.partition("# prints:")[2].strip()
            # A reader types the next command later than a killed process frees its ports.
            if line.startswith("kill -9 "):
                self.enter(line.replace("kill -9", "wait"))
        return output

    def install(self):
        """What the pages other than the quickstart take for granted."""
        self.run("cargo build --release && python3 -m venv venv && PATH=$PWD/target/release:$PWD/venv/bin:$PATH")

    def paste_export(self):
        """Enters the `export` line that the last job prints."""
        self.run(until(lambda: re.search(r"^export .*\n", self.output.read_text(), re.MULTILINE))[0])


@pytest.fixture
def shell(tmp_path):
    """A bash with job control, in a stand-in for a checkout. It has its own ports, and all its jobs end with it."""
    (tmp_path / "src").symlink_to(ROOT / "src")
    (shims := tmp_path / "shims").mkdir()
    for name in "cargo", "python3":
        (shims / name).write_text(SHIM)
        (shims / name).chmod(0o755)
    env = {"PATH": f"{shims}:{os.environ['PATH']}", "TMPDIR": tmp_path, "ORDAIN": os.environ["ORDAIN"]}
    command = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "bash"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, cwd=tmp_path, env=env, **pipes) as bash:
        try:
            shell = Shell(bash, tmp_path)
            shell.run("set -m; ip link set lo up")
            yield shell
            bash.communicate("exit\n", timeout=5)
        finally:
            bash.kill()


@claims(README, "cargo run", "server 1 killed")
def test_the_demo_verifies_its_order(shell, code):
    def without_figures(text):
        return re.sub(r"\d[\d,.]*", "N", text).splitlines()

    demo, quoted = code
    report = shell.run(f"{demo.strip()} 2>progress")
    assert report.endswith("order verified\n")
    printed = without_figures((shell.folder / "progress").read_text() + report)
    assert [line for line in printed if line in without_figures(quoted)] == without_figures(quoted)


@claims(README, "import os", "python3 -m venv", "venv/bin/python", "Paid ", "kill ")
def test_the_bank_of_the_readme_runs_as_it_is_typed(shell, code):
    program, start, pay, printed, end = code
    name = re.search(r"Save\sit\sas\s`(.*?)`", (ROOT / README).read_text())[1]
    (shell.folder / name).write_text(program)
    shell.run(start)
    shell.paste_export()
    assert shell.run(pay) == printed
    shell.run(end)
    until(lambda: not shell.run("jobs -r"))
    assert not list(shell.folder.glob("*.db"))


@claims(README, "mdbook serve")
def test_the_book_is_served(shell, code):
    tools = ROOT / "target/book-tools/bin"
    if not tools.exists() and "ORDAIN_TEST_REQUIRED" not in os.environ:
        pytest.skip("NOT TESTED: .ci/book installs mdbook")
    shutil.copytree(ROOT / "docs", shell.folder / "docs")
    shell.run(f"PATH={shlex.quote(str(tools))}:$PATH {code[0]} &")
    get = r"(exec 3<>/dev/tcp/localhost/3000; printf 'GET /start/quickstart.html HTTP/1.0\r\n\r\n' >&3; cat <&3)"
    until(lambda: "notes.py" in shell.enter(get)[1])


@claims(CONCEPTS, "result = ")
def test_the_call_of_the_concepts_returns_the_outcome_of_the_first_participant(cluster, code, tmp_path):
    (tmp_path / "call.py").write_text(code[0])
    with contextlib.ExitStack() as stack:
        for shard in 12, 30:
            db = stack.enter_context(contextlib.closing(sqlite3.connect(":memory:", check_same_thread=False)))
            stack.enter_context(replica(cluster, db, lambda db, call, shard=shard: b"paid at %d" % shard, shard))
        names = {"client": stack.enter_context(ordain.Client(*cluster.address, timeout=60))}
        assert runpy.run_path(tmp_path / "call.py", names)["result"] == b"paid at 12"


@claims(QUICKSTART, "cargo build", "import sqlite3", "python3 -m venv", "kill -9", "kill %%", "ordain stop")
def test_the_quickstart(shell, code):
    start, service, call, crash, *end = code
    shell.run(start)
    (shell.folder / "notes.py").write_text(service)
    shell.run(call + crash)
    until(lambda: shell.enter("ordain status --check --config d/ordain.toml")[0] == 0)
    shell.run("\n".join(end))
    until(lambda: not shell.run("jobs -r"))


WEB_FILES = ["replica.py", "orders.py", "api.py"]
WEB_STEPS = ["ordain dev", "pip install", "python replica", "gunicorn", "ordain call", "createdb"]
# The page only points to this second API. It calls the same replicas, so it recognizes the first one's purchase.
START_ASYNCIO_API = """\
cp src/bindings/python/tests/web/api_asyncio.py .
python api_asyncio.py &
http 127.0.0.1:8001/orders/shop -H 'Idempotency-Key: first' -d '5 apples'      # prints: {"number": 1}
http 127.0.0.1:8001/orders/shop -H 'Idempotency-Key: second' -d '3 pears'      # prints: {"number": 2}
"""


@claims(WEB, *WEB_STEPS, *(f"# {name}" for name in WEB_FILES))
def test_the_web_service_stores_each_order_once_and_no_read_is_stale(shell, code):
    dev, *start, migrate, add_replica = code[: len(WEB_STEPS)]
    for name, text in zip(WEB_FILES, code[len(WEB_STEPS) :], strict=True):
        (shell.folder / name).write_text(text)
    with databases.postgres() as postgres, Customers(shell.bash.pid) as customers:
        site = Site(shell, postgres, customers)
        (sockets,) = postgres.run("postgres", "SHOW unix_socket_directories")
        shell.run(f"export PGHOST={sockets} PGPORT={postgres.port} PGUSER=test PATH={postgres.programs}:$PATH")
        # gunicorn puts its control socket there.
        shell.run("export HOME=$PWD")
        shell.install()
        shell.run(f"{dev} &")
        shell.paste_export()
        shell.run("".join(start) + START_ASYNCIO_API)
        assert customers.statuses(None, b"no key") == [400, 400]
        assert customers.statuses("first", b"6 apples") == [422, 422]

        site.kill_workers_before_their_results(until)
        site.read_from_a_dead_replica()
        with customers.ordering():
            shell.run(migrate)
        site.break_off_a_copy(add_replica.splitlines()[0])
        with customers.ordering():
            shell.run(add_replica)
        with customers.ordering():
            shell.run(f"kill -KILL {site.children_of(dev)[0]}")
        with customers.ordering():
            shell.run("kill -9 %?'replica.py a'\npython replica.py a &")
            site.kill_workers()
        site.check_that_each_order_is_stored_once_and_whole(until)


@claims(BANK, "ordain init")
def test_the_bank_gets_its_keys_and_registers_its_shards(shell, code):
    shell.install()
    shell.run(code[0])
    servers = "--servers 127.0.0.1:7101,127.0.0.1:7103,127.0.0.1:7105"
    shell.run(f"ordain order {servers} --key teller-1.key --participants 1 --data transfer")
    assert re.search(r"^ *1 ", shell.run(f"ordain participant list {servers} --key shard-1.key"), re.MULTILINE)


@claims("docs/develop/services.md", "import json, os", "python3 -m venv", "for shard in", "{1: ", "kill $(jobs")
def test_the_bank_on_three_shards_runs_as_it_is_typed(shell, code):
    program, start, pay, printed, end = code
    (shell.folder / "bank.py").write_text(program)
    shell.run(f"{start.strip()} &")
    shell.paste_export()
    replicas, *payments = pay.splitlines()
    shell.run(replicas)
    assert "".join(map(shell.run, payments)) == printed
    shell.run(end)
    until(lambda: not shell.run("jobs -r"))
