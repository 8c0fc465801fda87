"""What the warehouse does. It must depend on nothing but the stock and the command, so that all replicas agree."""

import re


def execute(stock: dict[str, int], command: bytes) -> bytes:
    if not (words := re.fullmatch(rb"(add|take) (\w{1,40}) (\d{1,9})", command)):
        return b"invalid: send `add ITEM COUNT` or `take ITEM COUNT`"
    item, change = words[2].decode(), int(words[3]) * (1 if words[1] == b"add" else -1)
    if (before := stock.get(item, 0)) + change < 0:
        return b"refused: only %d" % before
    stock[item] = before + change
    return b"done: now %d" % stock[item]
