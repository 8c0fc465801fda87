"""A replica of participant 7 that counts visits. Usage: `replica.py SERVERS KEY_FILE DATABASE NAME`."""

import sqlite3
import sys

import ordain


def count(db: sqlite3.Cursor, call: ordain.Call) -> bytes:
    if call.data == b"decline":
        raise ordain.Declined("sold out")
    db.execute("INSERT INTO visits VALUES (?)", (call.data,))
    return f"visit {db.lastrowid}".encode()


if __name__ == "__main__":
    servers, key, file, name = sys.argv[1:]
    database = sqlite3.connect(file)
    database.execute("CREATE TABLE IF NOT EXISTS visits (name)")
    ordain.serve(servers, key, 7, database, count, replica=name)
