"""What every client must do, in whichever language. Usage: `table.py LANGUAGE DRIVER...`, by `behaves` of common.sh.

With ORDAIN_TEST_BEHAVIOURS, it tests only the rows whose names contain that text.
"""

import os
import random
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import PORT, Case, Driver, JournaledCluster, Server, cluster, wait_for

# The fewest transactions that a server can be told to keep in memory.
RETAINED = 1000

Row = Callable[[Case], None]
TABLE: list[tuple[Row, tuple[str, ...]]] = []


def row(*, not_for: tuple[str, ...] = ()) -> Callable[[Row], None]:
    return lambda check: TABLE.append((check, not_for))


def lose_an_ack(case: Case) -> Driver:
    case.register()
    driver = case.open()
    driver.ok(f"send {case.id}")
    bookmark = driver.read(1)
    case.relay.site = None
    driver.ok(f"ack {bookmark}")
    driver.ok("next 100")
    assert case.acked() == 0
    return driver


def is_served(case: Case, driver: Driver, total: int) -> None:
    driver.ok(f"send {case.id}")
    driver.read(1)
    wait_for("the reader is served", lambda: driver.ask(f"query {case.id}") == f"ok {total}")


@row()
def silence_is_logged_and_an_idle_feed_is_not(case: Case) -> None:
    idle = case.start()
    driver = case.start(key=case.other["key"])
    for each in (idle, driver):
        each.ok(f"subscribe {case.id} - 0")
        each.tell("loop 600000")
    wait_for("the key is named as a cause", lambda: "key" in driver.log())
    assert "key" not in idle.log()


@row()
def silence_is_an_error_on_request_and_the_feed_goes_on(case: Case) -> None:
    driver = case.start()
    driver.ok("connect 60000")
    driver.ok(f"send {case.id}")
    case.relay.site = None
    driver.ok(f"subscribe {case.id} - 300")
    driver.fails("next 3600000", "unreachable")
    case.relay.site = 1
    wait_for("it is served", lambda: driver.ask("next 1000").startswith("ok 1 "))


@row(not_for=("http",))  # Nothing is open between requests.
def close_is_bounded_and_says_what_it_gave_up(case: Case) -> None:
    driver = case.open()
    case.relay.site = None
    driver.ok(f"submit {case.id} 3")
    assert driver.ok("close-client") == ["3"]


@row(not_for=("http",))  # Nothing is open between requests.
def close_waits_for_what_is_in_flight_and_leaves_no_thread(case: Case) -> None:
    case.register(quota="1MiB")
    driver = case.open()
    driver.ok(f"submit {case.id} 100")
    assert driver.ok("close-client") == ["0"]
    driver.ok(f"ack {driver.read(100)}")
    driver.ok("close-feed")
    wait_for("no thread is left", lambda: not driver.has_library_threads())


@row(not_for=("http",))  # A sender keeps its order by waiting for each answer.
def a_client_in_order_stops_at_a_failure_until_it_resumes(case: Case) -> None:
    driver = case.start()
    driver.ok("in-order 50000")
    (token,) = driver.ok("token")
    driver.ok(f"retry {case.id} {token} 200")
    for _ in range(2):
        driver.fails(f"retry {case.id + 1000} {token} 200", "tx_differs")
        driver.fails(f"send {case.id}", "out_of_turn")
        driver.ok("resume")
        driver.ok(f"send {case.id}")
    wait_for("three have a place", lambda: driver.ask(f"query {case.id}") == "ok 3")


@row(not_for=("http",))  # The program's HTTP client does that.
def another_thread_ends_a_wait(case: Case) -> None:
    driver = case.open()
    driver.fails("stop-next", "closed", "interrupted")
    case.relay.site = None
    driver.fails(f"stop-send {case.id}", "closed", "interrupted")


@row(not_for=("c",))  # One thread at a time may use its objects.
def threads_get_a_fair_share(case: Case) -> None:
    fewest = int(case.open().ok(f"share {case.id} 4 1000")[0])
    assert fewest >= 50, fewest


@row()
def names_are_followed_when_all_servers_move(case: Case) -> None:
    driver = case.open()
    is_served(case, driver, 1)
    case.relay.site = 2
    case.name([2])
    is_served(case, driver, 2)


@row()
def names_have_all_their_addresses_tried(case: Case) -> None:
    case.name([1, 2, 3])
    case.relay.site = 2
    is_served(case, case.open(), 1)


@row()
def names_may_be_missing_while_a_majority_resolves(case: Case) -> None:
    case.name([1], servers=(2, 3))
    driver = case.open()
    is_served(case, driver, 1)


@row(not_for=("http",))  # A gateway starts, and answers 503 until more names resolve.
def names_of_only_a_minority_are_an_error(case: Case) -> None:
    case.name([1], servers=(3,))
    case.start().fails("connect 1000", "invalid_argument")


@row()
def ack_is_repeated_while_the_feed_is_idle(case: Case) -> None:
    lose_an_ack(case).tell("next 50000")
    case.relay.site = 1
    wait_for("it is in force", case.acked)


@row(not_for=("c", "rust", "http"))  # Blocking subscriptions have no thread, and a gateway stops after 10 s.
def ack_is_repeated_while_the_program_makes_no_call(case: Case) -> None:
    lose_an_ack(case)
    case.relay.site = 1
    wait_for("it is in force", case.acked)


@row(not_for=("http",))  # Nothing is open between requests.
def ack_is_repeated_at_close(case: Case) -> None:
    driver = lose_an_ack(case)
    dropped = case.relay.dropped
    driver.tell("close-feed")
    wait_for("its first attempts are lost", lambda: case.relay.dropped > dropped + 2)
    case.relay.site = 1
    assert driver.answer() == "ok"
    wait_for("it is in force", case.acked)


@row(not_for=("http",))  # Nothing is open between requests.
def ack_that_close_gives_up_is_reported(case: Case) -> None:
    driver = lose_an_ack(case)
    assert driver.ask("close-feed") == "error timeout" or "acknowledg" in driver.log()


@row()
def ack_lost_in_a_crash_is_made_by_the_loop_but_not_by_reading(case: Case) -> None:
    case.register()
    first = case.open()
    sent = 0
    while sent < 1000 and first.ask(f"send {case.id}") == "ok":
        sent += 1
    bookmark = first.read(sent)
    first.ok("close-feed")
    first.ok(f"subscribe {case.id} {bookmark} 0")
    assert first.ok("next 1500")[0] == "0"
    first.ok("close-feed")
    first.fails(f"send {case.id}", "backlogged")
    restarted = case.start()
    restarted.ok(f"subscribe {case.id} {bookmark} 0")
    restarted.tell("loop 600000")
    wait_for("transactions are taken again", lambda: first.ask(f"send {case.id}") == "ok")


@row()
def ack_of_what_was_not_delivered_is_an_error(case: Case) -> None:
    case.register()
    driver = case.open()
    other = case.start(case.other["key"], case.other["servers"][0])
    for command in ("connect 60000", f"send {case.id}", f"subscribe {case.id} - 0"):
        other.ok(command)
    bookmarks = []
    for _ in range(2):
        driver.ok(f"send {case.id}")
        bookmarks.append(driver.read(1))
    driver.ok("close-feed")
    driver.ok(f"subscribe {case.id} {bookmarks[0]} 0")
    driver.fails(f"ack {bookmarks[1]}", "past_the_end")
    driver.fails(f"ack {other.read(1)}", "instance_changed")
    driver.fails(f"ack {bookmarks[0][:-1]}", "invalid_argument")
    assert driver.read(1) == bookmarks[1] and case.acked() == 0


@row()
def cursor_moves_with_acks_and_its_removal_is_an_error(case: Case) -> None:
    case.register("--cursor", "a")
    driver = case.start()
    for command in ("connect 60000", f"cursor {case.id} a", f"send {case.id}"):
        driver.ok(command)
    driver.ok(f"ack {driver.read(1)}")
    wait_for("the cursor has moved", lambda: driver.ok("next 100") and case.acked() == 1)
    case.remove("--cursor", "a")
    driver.ok(f"send {case.id}")
    driver.fails("loop 600000", "gone")


def ack_without_a_cursor(case: Case) -> tuple[Driver, str]:
    """Returns the driver, and its answer to the acknowledgement."""
    driver = case.open()
    driver.ok(f"send {case.id}")
    return driver, driver.ask(f"ack {driver.read(1)}")


@row()
def ack_without_a_cursor_is_an_error(case: Case) -> None:
    driver, answer = ack_without_a_cursor(case)
    # A gateway waits for the servers' answer, and a library leaves it to the next call.
    if answer != "error gone":
        assert answer == "ok"
        driver.fails("next 50000", "gone")


@row(not_for=("c", "rust", "http"))  # Their closing returns nothing, or nothing is open between requests.
def ack_without_a_cursor_is_an_error_at_close(case: Case) -> None:
    driver, answer = ack_without_a_cursor(case)
    assert answer == "ok"
    driver.fails("close-feed", "gone")


@row(not_for=("python", "asyncio", "java", "http"))
def ack_without_a_cursor_is_logged_if_close_returns_nothing(case: Case) -> None:
    driver, answer = ack_without_a_cursor(case)
    assert answer == "ok"
    driver.ok("close-feed")
    assert "not registered" in driver.log()


def goes_on_from_its_cursor(case: Case, name: str) -> None:
    first = case.start()
    for command in ("connect 60000", f"send {case.id}", f"send {case.id}", f"go-on {case.id} {name}"):
        first.ok(command)
    first.ok(f"ack {first.read(2)}")
    wait_for("the cursor has moved", lambda: first.ok("next 100") and case.acked() == 2)
    first.ok(f"send {case.id}")
    unacknowledged = first.read(1)
    first.ok("close-feed")
    restarted = case.start()
    restarted.ok(f"go-on {case.id} {name}")
    assert restarted.read(1) == unacknowledged


@row()
def subscription_without_a_position_goes_on_from_the_unnamed_cursor(case: Case) -> None:
    case.register()
    goes_on_from_its_cursor(case, "-")


@row()
def subscription_without_a_position_goes_on_from_a_named_cursor_and_needs_its_name(case: Case) -> None:
    case.register("--cursor", "a")
    goes_on_from_its_cursor(case, "a")
    for name in ("-", "misspelt"):
        driver = case.start()
        driver.ok(f"go-on {case.id} {name}")
        driver.fails("next 50000", "gone")


@row(not_for=("http",))  # A gateway notices only a reader that falls behind: see tests/system/gateway/reads.rs.
def cursor_that_two_processes_share_is_an_error(case: Case) -> None:
    case.register()
    rivals = [case.open(), case.open()]
    rivals[0].ok(f"send {case.id}")
    for driver in rivals:
        driver.ok(f"ack {driver.read(1)}")
    for driver in rivals:
        driver.tell("loop 600000")
    wait_for("one of them is told", lambda: any(driver.has_answer() for driver in rivals))
    assert next(driver for driver in rivals if driver.has_answer()).answer() == "error refused"


@row()
def stored_id_is_enough_for_a_late_retry_from_another_client(case: Case) -> None:
    with Server(case.id, f"ledger.retain_entries={RETAINED}") as server:
        first = case.start(server.key, server.address)
        first.ok("connect 60000")
        (stored,) = first.ok("new-id")
        assert first.ok(f"send-id 1 {stored}") == ["1"]

        def is_out_of_memory() -> bool:
            server.load()
            (new,) = first.ok("new-id")
            return int(first.ok(f"send-id 1 {new}")[0]) > 3 * RETAINED

        wait_for("the server has forgotten the id", is_out_of_memory)
        late = case.start(server.key, server.address)
        late.ok("connect 60000")
        assert late.ok(f"send-id 1 {stored}") == ["1"]
        late.fails(f"send-id 1 {stored[:-1]}", "invalid_argument")


@row()
def subscription_stays_behind_a_standby_and_says_if_its_cursor_is_missing(case: Case) -> None:
    with Server(case.id) as server:
        driver = case.start(server.key, server.address)
        for command in ("connect 60000", "send 1", "send 1", "send 1", "behind 1 site-b"):
            driver.ok(command)
        driver.fails("next 50000", "unavailable")
        server.run("participant add all --cursor site-b --after 2 --config ordain.toml")
        driver.ok("behind 1 site-b")
        driver.read(2)
        assert driver.ok("next 300")[0] == "0"
        server.run("participant ack all 3 --cursor site-b --config ordain.toml")
        driver.ok("behind 1 site-b")
        driver.read(3)


@row(not_for=("http",))  # No route waits for an outcome without a call.
def outcome_comes_after_an_outage_and_from_a_responder_that_starts_late(case: Case) -> None:
    asker = case.start()
    asker.ok("connect 60000")
    (ticket,) = asker.ok(f"ticket {case.id}")
    asker.fails(f"outcome {case.id + 1} {ticket}", "invalid_argument")
    case.relay.site = None
    asker.tell(f"outcome {case.id} {ticket}")
    wait_for("questions are lost", lambda: case.relay.dropped > 3)
    case.relay.site = 1
    case.start().tell(f"respond {case.id} {ticket} paid")
    assert asker.answer() == "ok paid"


@row()
def call_says_what_it_waits_for_and_a_new_caller_gets_the_same_result(case: Case) -> None:
    first = case.start()
    second = case.start()
    number = 100 + case.id
    wait_for("a session", lambda: first.ask("connect 1000").startswith("ok"))
    second.ok("connect 600000")
    (token,) = second.ok("token")
    (ticket,) = second.ok(f"retry {case.id} {token} {number}")
    first.fails(f"call {case.id} {token} {number}", "timeout")
    second.tell(f"call {case.id} {token} {number}")
    wait_for("the missing responder is named", lambda: "no responder" in second.log())
    case.start().tell(f"respond {case.id} {ticket} paid")
    assert second.answer() == "ok paid"
    wait_for("the same result", lambda: first.ask(f"call {case.id} {token} {number}") == "ok paid")


@row(not_for=("http",))  # No error says that a transaction has no place.
def an_undecided_transaction_is_never_called_not_ordered(case: Case) -> None:
    driver = case.start()
    wait_for("a session", lambda: driver.ask("in-order 1000").startswith("ok"))
    (token,) = driver.ok("token")
    case.relay.site = None
    driver.fails(f"retry {case.id} {token} {100 + case.id}", "timeout")
    driver.fails(f"retry {case.id} {token} {100 + case.id}", "out_of_turn")
    assert driver.ok("undecided") == ["1"]
    driver.fails(f"retry {case.id} {token} {150 + case.id}", "out_of_turn")
    assert driver.ok("undecided") == ["0"]


@row()
def an_old_list_of_servers_is_reported(case: Case) -> None:
    for command in ("connect 60000", f"subscribe {case.id} - 0"):
        driver = case.start(servers=f"server-1:{PORT}")
        driver.ok(command)
        driver.tell("loop 600000" if "subscribe" in command else f"send {case.id}")
        wait_for("the warning", lambda driver=driver: "the cluster has 3 servers" in driver.log())  # type: ignore[misc]


# At and around the length of a piece, some multiples of it, and the limit.
SIZES = [boundary + step for boundary in (1024, 2048, 3072, 8192, 32_768, 63_488) for step in (-1, 0, 1)]
SIZES += [0, 1, 63_999, 64_000]


def data_of(size: int) -> bytes:
    return random.Random(size).randbytes(size)


def send_size(case: Case, size: int) -> str:
    """The command that sends so many bytes."""
    file = case.folder() / "data"
    file.write_bytes(data_of(size))
    return f"send-file {case.id} {file}"


def check_saved(folder: Path, sizes: list[int]) -> None:
    assert len(list(folder.iterdir())) == len(sizes)
    for seq, size in enumerate(sizes, 1):
        assert (folder / str(seq)).read_bytes() == data_of(size), f"transaction {seq}, of {size} bytes"


def receives_intact(case: Case, driver: Driver, sizes: list[int]) -> None:
    """Through the driver's subscription, and through a reader."""
    pushed = case.folder()
    queried = case.folder()
    count = 0
    while count < len(sizes):
        count += int(driver.ok(f"save-next {pushed}")[0])
    check_saved(pushed, sizes)
    wait_for("all are read", lambda: query_on(case, driver, queried) >= len(sizes))
    check_saved(queried, sizes)


def query_on(case: Case, driver: Driver, folder: Path) -> int:
    """Saves the transactions after those in `folder`, and returns how many it has then."""
    saved = len(list(folder.iterdir()))
    return saved + int(driver.ok(f"save-query {case.id} {saved + 1} {folder}")[0])


@row()
def long_data_arrives_intact_up_to_its_limit(case: Case) -> None:
    driver = case.open()
    driver.fails(send_size(case, 64_001), "data_too_long")
    for size in SIZES:
        driver.ok(send_size(case, size))
    receives_intact(case, driver, SIZES)


@row()
def long_data_arrives_intact_when_datagrams_are_lost(case: Case) -> None:
    driver = case.open()
    case.relay.loss = 0.01
    for size in 2 * SIZES:
        driver.ok(send_size(case, size))
    receives_intact(case, driver, 2 * SIZES)
    assert case.relay.dropped > 0


@row()
def long_data_arrives_intact_through_a_kill_of_all_servers(case: Case) -> None:
    servers = case.enter_context(JournaledCluster(case.id))
    driver = case.start(servers.key, servers.addresses)
    driver.ok("connect 3600000")
    driver.ok(f"subscribe {case.id} - 0")
    for size in SIZES:
        driver.ok(send_size(case, size))
    driver.tell(send_size(case, 64_000))
    servers.kill()
    servers.start()
    assert driver.answer() == "ok"
    for size in SIZES:
        driver.ok(send_size(case, size))
    receives_intact(case, driver, [*SIZES, 64_000, *SIZES])


@row()
def long_data_beyond_the_limit_of_the_cluster_is_refused(case: Case) -> None:
    servers = case.enter_context(JournaledCluster(case.id, "write.data_max=3000"))
    driver = case.start(servers.key, servers.addresses)
    driver.ok("connect 3600000")
    driver.ok(f"subscribe {case.id} - 0")
    driver.ok(send_size(case, 3000))
    for size in (3001, 64_000):
        driver.fails(send_size(case, size), "data_too_long")
    driver.ok(send_size(case, 1))
    receives_intact(case, driver, [3000, 1])


@row()
def long_data_that_can_never_fit_a_quota_is_too_long(case: Case) -> None:
    case.register()
    driver = case.open()
    driver.fails(send_size(case, 8000), "data_too_long")
    driver.ok(send_size(case, 7000))
    receives_intact(case, driver, [7000])


@row(not_for=("rust", "python", "asyncio", "java", "http"))  # Only C programs size their buffers by the old limit.
def long_data_needs_a_flag(case: Case) -> None:
    sender = case.open()
    sizes = [1024, 7, 1025]
    for size in sizes:
        sender.ok(send_size(case, size))
    receives_intact(case, sender, sizes)
    driver = case.start()
    for command in ("short-data", "connect 3600000", f"subscribe {case.id} - 0"):
        driver.ok(command)
    driver.fails(send_size(case, 1025), "data_too_long")
    receives_intact(case, driver, sizes[:2])
    driver.fails("next 50000", "unsupported")
    wait_for("the refusal", lambda: driver.ask(f"save-query {case.id} 3 {case.folder()}") == "error unsupported")


class Past:
    """Transaction 1 is in the server's snapshot. `driver` has also sent and read 2 and 3."""

    def __init__(self, case: Case) -> None:
        self.case = case
        self.server = case.enter_context(Server(case.id))
        self.driver = self.open("-")
        # From before each transaction, and after it.
        self.tokens: list[str] = []
        self.bookmarks: list[str] = []
        for number in (1, 2, 3):
            self.tokens += self.driver.ok("token")
            self.driver.ok(f"retry 1 {self.tokens[-1]} {number}")
            self.bookmarks.append(self.driver.read(1))
            if number == 1:
                with self.server.stopped():
                    self.server.snapshot()
        # A gateway's tokens have a prefix.
        self.instance = self.tokens[0].removeprefix("t1-").split("-")[0]

    def open(self, bookmark: str) -> Driver:
        driver = self.case.start(self.server.key, self.server.address)
        driver.ok("connect 50000")
        driver.ok(f"subscribe 1 {bookmark} 0")
        return driver

    def is_lost(self, error: str) -> None:
        """Overtakes the lost history first."""
        new = self.open(self.bookmarks[0])
        for _ in range(4):
            new.ok("send 1")
        new.read(4)
        new.ok(f"retry 1 {self.tokens[0]} 1")
        new.fails(f"retry 1 {self.tokens[2]} 3", error)
        new.ok("close-feed")
        new.ok(f"subscribe 1 {self.bookmarks[1]} 0")
        new.fails("next 50000", error)
        for command in ("next 50000", f"ack {self.bookmarks[2]}", "send 1"):
            self.driver.fails(command, error)


@row()
def history_that_was_rolled_back_is_an_error(case: Case) -> None:
    past = Past(case)
    with past.server.stopped():
        past.server.roll_back()
    past.is_lost("rolled_back")


@row()
def history_beyond_the_cut_of_a_restore_is_an_error(case: Case) -> None:
    past = Past(case)
    with past.server.stopped():
        past.server.roll_back()
        past.server.restore(past.instance)
    past.is_lost("beyond_cut")


@row()
def history_goes_on_after_a_restore_without_a_loss(case: Case) -> None:
    past = Past(case)
    past.server.run("participant add 1 --config ordain.toml --timeout 60s")
    wait_for("the reader is served", lambda: past.driver.ask("query 1") == "ok 3")
    with past.server.stopped():
        past.server.restore(past.instance, "--lossless")
    for command in (f"retry 1 {past.tokens[2]} 3", f"retry 1 {past.tokens[2]} 4", "send 1"):
        past.driver.ok(command)
    past.driver.read(2)
    past.driver.ok(f"ack {past.bookmarks[2]}")
    wait_for("the reader goes on", lambda: past.driver.ask("query 1") == "ok 5")


def main(language: str, program: list[str]) -> bool:
    def passes(number: int, check: Row) -> bool:
        with Case(number, program, own, other) as case:
            try:
                check(case)
            except AssertionError:
                logs = "".join(driver.log() for driver in case.drivers)
                print(f"FAILED in {language}: {check.__name__}\n{traceback.format_exc()}{logs}", flush=True)
                return False
        return True

    wanted = os.environ.get("ORDAIN_TEST_BEHAVIOURS", "")
    checks = [check for check, not_for in TABLE if language not in not_for and wanted in check.__name__]
    with cluster(3) as own, cluster(1) as other, ThreadPoolExecutor(4) as pool:
        passed = sum(pool.map(passes, range(1, len(checks) + 1), checks))
    print(f"{language}: {passed} of {len(checks)} behaviours")
    return passed == len(checks)


if __name__ == "__main__":
    sys.exit(not main(sys.argv[1], sys.argv[2:]))
