"""What a program has asked to send is sent, in the order of its list, or the program is told."""

import itertools
import signal
import subprocess
import sys
import threading
from uuid import uuid4

import ordain
import pytest

LONG = 60


@pytest.fixture
def client(cluster):
    with ordain.Client(*cluster.address, timeout=LONG, in_flight_max=16) as client:
        yield client


def numbered(count):
    return [(uuid4(), [7], b"%d" % number) for number in range(count)]


def refused(client):
    """A transaction whose id is taken."""
    client.send(tx := uuid4(), [8], b"first")
    return tx, [7], b"second"


def count_ordered(cluster):
    """How many transactions participant 7 has. It adds one to find that out."""
    with ordain.Client(*cluster.address, timeout=LONG) as client:
        return client.send(uuid4(), [7]).parts[0].seq - 1


@pytest.mark.parametrize("form", [list, iter])
def test_a_list_and_its_outcomes_keep_their_order_through_a_crash(cluster, form):
    with ordain.Client(*cluster.address, timeout=LONG) as client:
        transactions = [(client.new_id(), [7], b"x") for _ in range(3000)]
        crash = threading.Timer(0.05, cluster.signal, [[1]])
        crash.start()
        outcomes = [(it.user, it.result().order) for it in client.send_many(form(transactions))]
        crash.join()
    assert outcomes == [(index, index + 1) for index in range(3000)]


@pytest.mark.parametrize("form", [list, iter])
@pytest.mark.parametrize("in_order", [True, False])
def test_a_list_whose_outcomes_are_ignored_is_sent_at_once(cluster, client, form, in_order):
    client.send_many(form(numbered(100)), in_order=in_order)
    assert count_ordered(cluster) == 100


def test_a_generator_whose_outcomes_are_kept_unread_is_sent_at_close(cluster, client):
    outcomes = client.send_many(iter(numbered(100)))
    client.close()
    assert count_ordered(cluster) == 100
    assert [it.result().order for it in outcomes] == list(range(1, 101))


def test_a_failure_stops_its_own_list_and_nothing_else(cluster, client):
    transactions = [*numbered(3), refused(client), *numbered(100)]
    errors = []
    with pytest.raises(ordain.OutOfTurnError) as raised:
        for outcome in client.send_many(transactions):
            errors.append(outcome.error and outcome.error.name)
    assert errors[:4] == [None, None, None, "tx_differs"] and set(errors[4:]) <= {"out_of_turn"}
    assert raised.value.__cause__.name == "tx_differs"
    assert client.send(uuid4(), [7]).parts[0].seq == 4
    assert [it.result().parts[0].seq for it in client.send_many(transactions[4:])] == list(range(5, 105))


def test_independent_transactions_fail_one_by_one(cluster, client):
    outcomes = client.send_many([refused(client), *numbered(100)], in_order=False)
    assert [it.user for it in outcomes if it.error] == [0]
    assert count_ordered(cluster) == 100


@pytest.mark.parametrize("form", [list, iter])
def test_an_unread_failure_is_raised_once_by_the_next_list_or_by_close(cluster, client, form):
    client.send_many(form([refused(client)]))
    with pytest.raises(ordain.RefusedError, match="this list was not sent") as raised:
        client.send_many(numbered(1))
    assert raised.value.name == raised.value.__cause__.name == "tx_differs"
    assert count_ordered(cluster) == 0

    kept = client.send_many(form([*numbered(1), (uuid4(), [7], "text")]))
    with pytest.raises(ordain.OrdainError, match="data must be bytes"):
        client.close()
    assert client.close() == [] and next(kept).error is None
    with pytest.raises(ordain.ClosedError):
        client.send_many(numbered(1))


def test_leaving_the_loop_of_a_generator_is_reported_with_the_first_unsent_index(cluster, client):
    next(client.send_many(iter(numbered(500))))
    with pytest.raises(ordain.OrdainError, match="were not sent") as raised:
        client.close()
    assert f"from index {count_ordered(cluster)} on" in str(raised.value)


def test_an_interruption_while_an_ignored_generator_is_sent_is_raised_by_close(client):
    def interrupted():
        yield from numbered(3)
        raise KeyboardInterrupt

    client.send_many(interrupted())
    with pytest.raises(KeyboardInterrupt):
        client.close()


def test_a_successful_exit_does_not_hide_an_unread_failure(cluster):
    with pytest.raises(ordain.OrdainError), ordain.Client(*cluster.address, timeout=LONG) as client:
        client.send_many([refused(client)])
        sys.exit(0)


def test_a_program_may_give_up_a_generator_in_so_many_words_or_after_a_failure(client):
    endless = ((uuid4(), [7], b"") for _ in itertools.count())
    outcomes = client.send_many(endless)
    next(outcomes)
    outcomes.close()
    assert any(it.error for it in client.send_many(itertools.chain([refused(client)], endless), in_order=False))
    assert client.close() == []


def test_lists_take_turns_at_one_lane(client):
    kept = [client.send_many(numbered(1)) for _ in range(20)]
    assert len(client._lists.lanes()) == 1
    assert [next(outcomes).result().order for outcomes in kept] == list(range(1, 21))


@pytest.mark.parametrize("cluster", [["ledger.retain_entries=1000", "archive.size=0"]], indirect=True)
def test_the_late_retry_of_an_undecided_transaction_of_a_list_gets_no_second_place(cluster):
    tx = uuid4()

    def source():
        yield from numbered(1)
        cluster.signal([1, 2, 3], signal.SIGSTOP)
        yield tx, [9], b"x"

    with ordain.Client(*cluster.address, timeout=5) as client:
        *_, undecided = client.send_many(source())
        cluster.signal([1, 2, 3], signal.SIGCONT)
        assert undecided.error.may_have_place
        with ordain.Client(*cluster.address, timeout=LONG, in_flight_max=100) as other:
            other.send(tx, [9], b"x")
            other.send_many(numbered(3000))
        with pytest.raises(ordain.OrdainError) as late:
            client.send(tx, [9], b"x")
        assert late.value.name == "window_exceeded"


def test_a_with_block_raises_an_uncollected_failure_but_keeps_its_own_exception(cluster):
    with pytest.raises(ordain.RefusedError), ordain.Client(*cluster.address, timeout=LONG) as client:
        assert client.submit(*refused(client))
    with pytest.raises(ZeroDivisionError), ordain.Client(*cluster.address, timeout=LONG) as client:
        client.send_many([refused(client)])
        raise ZeroDivisionError


def run_job(cluster, code):
    """Runs a program that never closes its client. The id `taken` is refused with any data."""
    job = f"""if True:
        import asyncio, uuid, ordain
        address = {cluster.address}
        client = ordain.Client(*address, timeout={LONG})
        client.send(taken := uuid.uuid4(), [8])
        {code}
        print("done")"""
    return subprocess.run([sys.executable, "-c", job], check=False, capture_output=True, text=True)


def test_a_generator_that_is_unread_at_exit_is_sent(cluster):
    ended = run_job(cluster, "kept = client.send_many((uuid.uuid4(), [7], b'') for _ in range(3))")
    assert (ended.returncode, ended.stderr, count_ordered(cluster)) == (0, "", 3)


UNRAISED = {
    "a list": ("client.send_many([(taken, [7], b'x')])", "another payload"),
    "a dropped client": ("client.send_many([(taken, [7], b'x')]); del client", "another payload"),
    "submit": ("client.submit(taken, [7], b'x')", "another payload"),
    "an acknowledgement": (
        "feed = ordain.Subscription(*address, 8); feed.ack(feed.next_batch().bookmark)",
        "not registered",
    ),
    "a task": (
        """loop = asyncio.new_event_loop()
        task = loop.create_task(ordain.AsyncClient(*address).send(taken, [7]))
        loop.call_soon(loop.stop)
        loop.run_forever()""",
        "were not sent",
    ),
}


@pytest.mark.parametrize(("code", "words"), UNRAISED.values(), ids=UNRAISED)
def test_a_failure_that_no_call_could_raise_fails_the_program(cluster, code, words):
    ended = run_job(cluster, code)
    assert (ended.returncode, ended.stdout) == (1, "done\n") and words in ended.stderr, ended.stderr
