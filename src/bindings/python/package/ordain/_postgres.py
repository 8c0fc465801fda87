"""psycopg 3 and 2, where the function's statements can be seen before they are sent."""

import contextlib
import re
import sys
from collections.abc import Callable
from typing import Any

from ._database import Database, Statements
from ._faults import Description, as_text, describe
from ._native import _ends_transaction, _is_about_rows

# Of a call with more different statements, the rest count as unseen.
_STATEMENTS_MAX = 1000
# Of a call's errors, the later ones are not looked at.
_ERRORS_MAX = 100
# A longer statement is not remembered for later calls.
_PLAIN_LENGTH_MAX = 4096
_SETTING_AS_PARAMETER = re.compile(r"set_config\s*\(\s*[%$]", re.IGNORECASE)
# The states of a transaction in libpq.
_IDLE = 0
_IN_TRANSACTION = 2


def _is_one_query(sql: str) -> bool:
    """For the library's own statements, in which every quote begins or ends a text."""
    outside_texts = sql.split("'")[::2]
    return sql.startswith(("SELECT", "WITH")) and ";" not in "".join(outside_texts)


class _Postgres(Database):
    """Notes the statements and errors of the function's runs."""

    def __init__(self, given: Any, db: Any, own: Any) -> None:
        super().__init__(given, db, own)
        # The statements of earlier runs that are about rows, and need no second look.
        self.plain: set[str] = set()
        self.seen: set[str] = set()
        self.are_all_seen = False
        self.errors: list[Description] = []
        self.cursor_factory = db.cursor_factory
        if "timezone" in (db.info.options or "").lower():
            # To the server this looks like the host's `PGTZ`, which the library would replace.
            own.execute("SELECT set_config('timezone', current_setting('timezone'), false)")

    def text_of_query(self, query: Any, parameters: object) -> str | None:
        if hasattr(query, "as_string"):
            query = query.as_string(self.db)
        return as_text(query) if isinstance(query, (str, bytes)) else None

    def note(self, query: object, parameters: object) -> None:
        if type(query) is str and query in self.plain and len(self.seen) < _STATEMENTS_MAX:
            self.seen.add(query)
            return
        text = self.text_of_query(query, parameters)
        if text is None:
            self.note_unseen()
            return
        if _is_about_rows(text):
            if len(text) <= _PLAIN_LENGTH_MAX and len(self.plain) < _STATEMENTS_MAX:
                self.plain.add(text)
        elif _ends_transaction(text):
            raise self.refuse_commit()
        else:
            self.stop_preparing()
        if len(self.seen) < _STATEMENTS_MAX:
            self.seen.add(text)
        else:
            self.note_unseen()

    def note_unseen(self) -> None:
        self.are_all_seen = False
        self.stop_preparing()

    def note_error(self, error: Exception) -> None:
        if self.running is not None and len(self.errors) < _ERRORS_MAX:
            self.errors.append(describe(error, error.__context__))

    def stop_preparing(self) -> None:
        """For the rest of this run, in which a migration or another `search_path` may have changed some types."""

    def close(self) -> None:
        self.db.cursor_factory = self.cursor_factory


class Psycopg2(_Postgres):
    """A function may have other ways to the server than the cursors that are watched, so no calls share a commit."""

    def __init__(self, given: Any, db: Any) -> None:
        plain_cursor = sys.modules["psycopg2.extensions"].cursor
        super().__init__(given, db, plain_cursor(db))
        base = db.cursor_factory or plain_cursor
        methods = {name: self.watch(getattr(base, name)) for name in ("execute", "executemany", "copy_expert")}
        db.cursor_factory = type(base.__name__, (base,), methods)

    def watch(self, method: Callable[..., Any]) -> Callable[..., Any]:
        def watched_method(cursor: Any, *args: Any, **kwargs: Any) -> Any:
            if self.running is not None:
                # The function has ended its transaction, and a new one could be committed.
                if self.db.info.transaction_status == _IDLE:
                    raise self.refuse_commit()
                self.note(args[0] if args else kwargs.get("query", kwargs.get("sql")), None)
            try:
                return method(cursor, *args, **kwargs)
            except Exception as error:
                self.note_error(error)
                raise

        return watched_method

    def statements(self) -> Statements:
        return Statements(list(self.seen), False, False, self.errors)

    def lend_cursor(self) -> Any:
        self.seen.clear()
        self.errors.clear()
        return self.given.cursor()

    def take_back(self, cursor: Any) -> None:
        cursor.close()
        if self.db.info.transaction_status == _IDLE:
            self.refuse_commit()


class Psycopg(_Postgres):
    """psycopg 3, where it is known whether all statements were seen. Calls that only change rows share a commit."""

    def __init__(self, given: Any, db: Any) -> None:
        self.psycopg = sys.modules["psycopg"]
        super().__init__(given, db, self.psycopg.Cursor(db, row_factory=self.psycopg.rows.tuple_row))
        self.is_seen = False
        self.may_prepare = False
        self.prepare_threshold = db.prepare_threshold
        self.has_waited = False
        # The function may reach the server in other ways, such as by an older cursor. But all end in `wait`.
        self.plain_wait = db.wait
        hooks = {name: self.guard(getattr(db, name)) for name in ("commit", "rollback", "close")} | {"wait": self.wait}
        self.programs_attributes = {name: vars(db).get(name) for name in hooks}
        vars(db).update(hooks)
        db.cursor_factory = self.watched(db.cursor_factory)
        self.lent = given.cursor()

    def guard(self, method: Callable[[], None]) -> Callable[..., Any]:
        def guarded_method() -> None:
            if self.running is not None:
                raise self.refuse_commit()
            method()

        return guarded_method

    def watched(self, base: Any) -> Any:
        def watch(method: Any) -> Any:
            def watched_method(cursor: Any, *args: Any, **kwargs: Any) -> Any:
                if self.running is not None:
                    query = args[0] if args else kwargs.get("query", kwargs.get("statement"))
                    self.note(query, args[1] if len(args) > 1 else kwargs.get("params"))
                self.is_seen = True
                try:
                    return method(cursor, *args, **kwargs)
                finally:
                    self.is_seen = False

            return watched_method

        own = next((kind for kind in getattr(base, "__mro__", ()) if kind.__module__.startswith("psycopg")), None)
        if own is None:
            return base
        # The last two reach the server only after they have returned, so their calls count as partly unseen.
        methods = {name: watch(getattr(own, name)) for name in ("execute", "executemany", "copy", "stream")}
        watcher = type(own.__name__, (own,), methods)
        # A subclass, such as Django's, may add or change statements. So they are noted where it passes them on.
        return watcher if own is base else type(base.__name__, (base, watcher), {})

    def text_of_query(self, query: Any, parameters: object) -> str | None:
        if type(query).__module__ == "string.templatelib":
            return self.text_of_template(query)
        text = super().text_of_query(query, parameters)
        if text is not None and _SETTING_AS_PARAMETER.search(text):
            # If the parameters do not fit, the statement itself says so.
            with contextlib.suppress(Exception):
                return as_text(self.psycopg.ClientCursor(self.db).mogrify(query, parameters))
        return text

    def text_of_template(self, template: Any) -> str:
        """The statement in a template string, with a mark for each parameter."""
        pieces = []
        for piece in template:
            if isinstance(piece, str):
                pieces.append(piece)
            elif piece.format_spec in ("i", "q") or "set_config" in "".join(pieces).lower():
                pieces.append(self.psycopg.sql.as_string(type(template)(piece), self.db))
            else:
                pieces.append("%s")
        return "".join(pieces)

    def stop_preparing(self) -> None:
        self.db.prepare_threshold = None

    def wait(self, *args: Any, **kwargs: Any) -> Any:
        self.has_waited = True
        if self.running is not None:
            # The function has ended its transaction in an unseen way, and a new one could be committed.
            if self.db.pgconn.transaction_status == _IDLE:
                raise self.refuse_commit()
            if not self.is_seen:
                self.note_unseen()
        try:
            return self.plain_wait(*args, **kwargs)
        except Exception as error:
            self.note_error(error)
            raise

    def statements(self) -> Statements:
        return Statements(list(self.seen), self.are_all_seen, self.is_transaction_sound(), self.errors)

    def is_transaction_sound(self) -> bool:
        return bool(self.db.pgconn.transaction_status == _IN_TRANSACTION)

    def allow_prepared(self, is_allowed: bool) -> None:
        self.may_prepare = is_allowed

    def encoding(self) -> str:
        # With SQL_ASCII the server passes on whatever bytes it has.
        encoding: str = self.db.info.encoding
        return "utf-8" if encoding == "ascii" else encoding

    def execute(self, sql: str, *parameters: object) -> int:
        # Several statements cannot be prepared, even if the connection is set to prepare all.
        self.own.execute(sql.encode(self.encoding()), prepare=False if ";" in sql else None)
        return int(self.own.rowcount)

    def query(self, sql: str, *parameters: object) -> list[list[str]]:
        if self.encoding() == "utf-8" or not _is_one_query(sql):
            return self.query_as_encoded(sql)
        # The schema may have text that the connection's encoding lacks.
        encoding = self.db.info.parameter_status("client_encoding")
        self.execute("SET LOCAL client_encoding = 'UTF8';")
        rows = self.query_as_encoded(sql)
        self.execute(f"SET LOCAL client_encoding = '{encoding}';")
        return rows

    def query_as_encoded(self, sql: str) -> list[list[str]]:
        self.execute(sql)
        while self.own.nextset():
            pass
        return self.rows_of(self.own.pgresult)

    def rows_of(self, result: Any) -> list[list[str]]:
        """The server's own texts, to which none of the program's loaders applies."""
        encoding, columns = self.encoding(), range(result.nfields)
        return [
            [(result.get_value(row, column) or b"").decode(encoding, "replace") for column in columns]
            for row in range(result.ntuples)
        ]

    def may_skip_cursor(self) -> bool:
        # After an error, psycopg may have lost track of a prepared statement. A rollback by a cursor makes it drop all.
        return self.has_waited and self.is_transaction_sound()

    def run_without_cursor(self, sql: str) -> Any:
        """The last statement's result. A cursor would cost more than the round trip."""
        with self.db.lock:
            self.db.pgconn.send_query(sql.encode() if sql.isascii() else sql.encode(self.encoding()))
            results = self.plain_wait(self.psycopg.generators.execute(self.db.pgconn))
        for result in results:
            if result.status == self.psycopg.pq.ExecStatus.FATAL_ERROR:
                raise self.psycopg.errors.error_from_result(result, encoding=self.db.info.encoding)
        return results[-1]

    def run_command(self, sql: str) -> None:
        # After a rollback, a cursor would also drop all prepared statements.
        if self.may_skip_cursor():
            self.run_without_cursor(sql)
        else:
            self.execute(sql)

    def query_once(self, sql: str) -> list[list[str]]:
        return self.rows_of(self.run_without_cursor(sql)) if self.may_skip_cursor() else self.query(sql)

    def lend_cursor(self) -> Any:
        # A new cursor would have to look up its adapters again.
        if self.lent.closed or self.lent.row_factory is not self.db.row_factory:
            self.lent = self.given.cursor()
        self.seen.clear()
        self.errors.clear()
        # The library's own statements have shown by now whether this version of psycopg uses `wait`.
        self.are_all_seen = self.has_waited
        if not (self.may_prepare and self.has_waited):
            self.stop_preparing()
        return self.lent

    def take_back(self, cursor: Any) -> None:
        # The cursor has fetched all rows, so it can stay open.
        self.db.prepare_threshold = self.prepare_threshold

    def close(self) -> None:
        super().close()
        for name, attribute in self.programs_attributes.items():
            if attribute is None:
                delattr(self.db, name)
            else:
                setattr(self.db, name, attribute)
