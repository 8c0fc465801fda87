"""The transfers that the benchmark `together` makes, and the books against which it checks every balance."""

import random
from collections import Counter
from dataclasses import dataclass
from typing import Any

from accounts import ACCOUNTS, NO_SHARD, OPENING_BALANCE, TOO_MUCH, Transfer


@dataclass(frozen=True)
class Load:
    # How many shards have accounts. A transfer is between two of them. With one shard, it is a withdrawal.
    shards: int = 2
    declined_share: float = 0.0
    # How many accounts of each shard are in use.
    accounts: int = ACCOUNTS
    has_verdict: bool = False
    in_flight: int = 256

    def draw(self, shards: list[int]) -> Transfer:
        amount = TOO_MUCH if random.random() < self.declined_share else 1
        payer = random.randrange(self.accounts)
        if self.shards == 1:
            return Transfer(shards[0], payer, NO_SHARD, 0, amount, False)
        if self.has_verdict:
            # One seller gets all payments, so each verdict depends on the call before.
            return Transfer(shards[1], payer, shards[0], 0, amount, True)
        # Transfers go both ways, so either shard may be the one that declines.
        payer_shard, payee_shard = random.sample(shards, 2)
        return Transfer(payer_shard, payer, payee_shard, random.randrange(self.accounts), amount, False)


class Books:
    """What the balances must be, going by the answers that the callers have got."""

    def __init__(self) -> None:
        self._changes: Counter[tuple[int, int]] = Counter()

    def enter(self, transfer: Transfer, is_declined: bool) -> None:
        if is_declined != (transfer.amount == TOO_MUCH):
            raise RuntimeError(f"{transfer} was wrongly {'declined' if is_declined else 'paid'}")
        if not is_declined:
            self._changes[transfer.payer_shard, transfer.payer] -= transfer.amount
            self._changes[transfer.payee_shard, transfer.payee] += transfer.amount

    def check(self, shard: int, db: Any) -> None:
        balances = dict(db.execute("SELECT id, balance FROM accounts").fetchall())
        for account in range(ACCOUNTS):
            expected = OPENING_BALANCE + self._changes[shard, account]
            if balances[account] != expected:
                raise RuntimeError(
                    f"money was made or lost: account {account} of shard {shard} has {balances[account]}, "
                    f"but should have {expected}"
                )
