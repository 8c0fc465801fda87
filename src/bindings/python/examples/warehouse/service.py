import os
import sys

import ordain
from logic import execute, tables

CLUSTER = os.environ["ORDAIN_SERVERS"], os.environ["ORDAIN_KEY"]
match sys.argv[1:]:
    case "replica", name:
        ordain.serve(*CLUSTER, 7, tables(f"{name}.db"), lambda db, call: execute(db, call.data), replica=name)
    case "call", *commands:
        with ordain.Client(*CLUSTER, timeout=60) as client:
            for command in commands:
                print(client.call(client.new_id(), [7], command.encode()).decode())
    case _:
        sys.exit("usage: service.py replica NAME, or service.py call COMMAND...")
