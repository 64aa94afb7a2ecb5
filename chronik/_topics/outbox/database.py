"""The relay's connection to the database. It keeps nothing in a session, so it works behind a pool such as PgBouncer."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Self

from chronik import _extras
from chronik._topics.errors import TopicError
from chronik._topics.outbox.cursors import Rows
from chronik._topics.outbox.tables import CREATE_ADVICE, POSTGRESQL, SQLITE, Dialect, styled
from chronik._topics.outbox.using import Connection, is_missing_table
from chronik._topics.outbox.watchdog import Watchdog

STATEMENT_S = 20
"""The database ends a statement after so long."""
ANSWER_S = 5
"""If it does not even report that within so long, it hangs, and the connection is given up."""

_URL = re.compile(r"(?P<kind>[a-z0-9]+)(\+\w+)?://(?P<rest>.*)", re.DOTALL)
_EXAMPLES = "write postgresql://user:password@host/database, or sqlite:///path"
_CONNECTING = {
    "connect_timeout": "5",
    "keepalives_idle": "5",
    "keepalives_interval": "2",
    "keepalives_count": "3",
    "tcp_user_timeout": "15000",
    "application_name": "chronik outbox",
    "client_encoding": "utf8",
}
"""Unless the URL says otherwise. Without them, a database whose machine is lost would be noticed after hours."""
_OPTION = re.compile(r"(?:-c\s*|--)(?P<name>[\w.-]+)=(?P<value>(?:\\.|\S)*)")
"""One setting in libpq's `options`, where a backslash escapes a space."""
_SETTINGS = """set transaction isolation level read committed;
set local idle_in_transaction_session_timeout = '5s';
set local lock_timeout = '2s';
set local synchronous_commit = on;
set local enable_seqscan = off;
set local enable_bitmapscan = off;
set local enable_sort = off;
set local jit = off"""
"""Each statement runs with these. A serializable read would abort the application's transactions.

A relay that is paused must lose its locks, nobody may wait long with the lease locked, and a plan must be on disk before it is sent.

The statistics of a queue are always wrong, so the planner must take the indexes. Else each round could sort the whole backlog.
"""


class DatabaseError(TopicError):
    """`is_final`: only a person can end it."""

    def __init__(self, text: str, is_final: bool = False) -> None:
        super().__init__(text)
        self.is_final = is_final


class Database:
    """The relay's connection to the database that has the outbox.

    A context manager for any number of threads, which take turns. The parameters of statements are question marks. Raises DatabaseError.
    """

    dialect: Dialect
    keeps_deleted_rows = False
    _begin = ""
    _errors: tuple[type[Exception], ...] = ()

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._driver: Any = None

    def execute(self, statement: str, *parameters: object) -> Rows:
        return self._run(statement, *parameters)

    def _run(self, statement: str, *parameters: object) -> Rows:
        with self._lock:
            try:
                return self._execute(statement, parameters)
            except self._errors as error:
                raise _failure(error) from None

    def has_rows(self, query: str) -> bool:
        return bool(self.execute(query))

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with self._lock:
            try:
                self._run(self._begin)
                yield
                self._run("commit")
            except BaseException:
                with suppress(DatabaseError):
                    self._run("rollback")
                raise

    def _execute(self, statement: str, parameters: tuple[object, ...]) -> Rows:
        raise NotImplementedError

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            if self._driver is not None:
                self._driver.close()


class Borrowed(Database):
    """The connection of a test, whose transactions the test begins and ends. The driver's errors stay what they are."""

    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self.dialect = connection.dialect
        self._connection = connection

    @contextmanager
    def transaction(self) -> Iterator[None]:
        yield

    def _execute(self, statement: str, parameters: tuple[object, ...]) -> Rows:
        rows = self._connection.execute(statement, [parameters] if parameters else [])
        return [[bytes(one) if isinstance(one, memoryview) else one for one in row] for row in rows]


class _Sqlite(Database):
    dialect = SQLITE
    _begin = "begin immediate"

    def __init__(self, path: Path, may_create: bool) -> None:
        import sqlite3  # some builds of Python lack it

        super().__init__()
        self._errors = (sqlite3.Error,)
        if not may_create and not path.is_file():
            raise DatabaseError(f"there is no file {path}; an absolute path has four slashes, as in sqlite:////srv/shop.db", is_final=True)
        try:
            self._driver = sqlite3.connect(path, timeout=10, isolation_level=None, check_same_thread=False)
        except sqlite3.Error as error:
            raise DatabaseError(f"{path}: {error}", is_final=True) from None

    def _execute(self, statement: str, parameters: tuple[object, ...]) -> Rows:
        return list(self._driver.execute(statement, parameters))


class _Postgres(Database):
    dialect = POSTGRESQL
    keeps_deleted_rows = True

    def __init__(self, url: str, statement_s: int) -> None:
        super().__init__()
        try:
            import psycopg
        except ImportError:  # also if psycopg finds no libpq
            advice = _extras.advice("outbox", "an outbox in PostgreSQL", only="psycopg")
            raise DatabaseError(advice, is_final=True) from None
        self._errors = (psycopg.Error,)
        given = _parsed(url)
        search_path = _take_search_path(given)
        self._driver = _connect(given)
        self._cursor = self._driver.cursor()
        self._watchdog = Watchdog(self._driver.fileno(), statement_s + ANSWER_S)
        self._settings = f"{_SETTINGS}; set local statement_timeout = '{statement_s}s'"
        if search_path is not None:
            self._settings += f"; select set_config('search_path', {psycopg.sql.quote(search_path, self._driver)}, true)"
        self._begin = f"begin; {self._settings}"
        self._succeeded = psycopg.pq.ExecStatus.TUPLES_OK
        self._idle = psycopg.pq.TransactionStatus.IDLE

    def execute(self, statement: str, *parameters: object) -> Rows:
        """Outside a transaction it gets one of its own, for the settings."""
        with self._lock:
            if self._driver.pgconn.transaction_status != self._idle:
                return self._run(statement, *parameters)
            with self.transaction():
                return self._run(statement, *parameters)

    def has_rows(self, query: str) -> bool:
        """libpq's own call is much cheaper than a cursor, and an idle relay does little else. The statements of one request are a transaction."""
        with self._lock, suppress(*self._errors), self._watchdog.request():
            result = self._driver.pgconn.exec_(f"{self._settings}; {query}".encode())
            if result.status == self._succeeded:
                return bool(result.ntuples)
        return super().has_rows(query)  # it raises the reason

    def _execute(self, statement: str, parameters: tuple[object, ...]) -> Rows:
        text = styled(statement, "format") if parameters else statement
        try:
            with self._watchdog.request():
                self._cursor.execute(text, parameters or None, binary=bool(parameters))
        except self._errors:
            if self._watchdog.has_fired:
                raise DatabaseError(f"the database has not answered for {self._watchdog.limit_s:g} s") from None
            raise
        return self._cursor.fetchall() if self._cursor.pgresult.nfields else []

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        self._watchdog.close()


def open_database(url: str, may_create: bool = False, statement_s: int = STATEMENT_S) -> Database:
    """`url`: as libpq or SQLAlchemy take it. No error repeats its password."""
    found = _URL.fullmatch(url.strip())
    if found is None:
        raise DatabaseError(f"the database's address is not a URL; {_EXAMPLES}", is_final=True)
    if found["kind"] in ("postgres", "postgresql", "postgis"):
        return _Postgres(f"postgresql://{found['rest']}", statement_s)
    if found["kind"] == "sqlite":
        return _Sqlite(Path(found["rest"].removeprefix("/").partition("?")[0]).absolute(), may_create)
    raise DatabaseError(f"the outbox works with PostgreSQL and SQLite, but this database is {found['kind']}; {_EXAMPLES}", is_final=True)


def _parsed(url: str) -> dict[str, Any]:
    import psycopg

    escaping = "write special characters of a password with percent signs"
    try:
        given = psycopg.conninfo.conninfo_to_dict(url)
    except psycopg.Error as error:
        unknown = re.search(r'invalid URI query parameter: "\w+"', str(error))  # the other texts quote the URL
        raise DatabaseError(unknown[0] if unknown else f"the database's URL is not valid; {escaping}", is_final=True) from None
    is_split_in_password = "@" in f"{given.get('host')}{given.get('dbname')}" or not re.fullmatch(r"[\d,]*", str(given.get("port", "")))
    if is_split_in_password:
        raise DatabaseError(f"the database's URL is not valid; {escaping}", is_final=True)
    return given


def _take_search_path(given: dict[str, Any]) -> str | None:
    """Remove it from the `options` of the connection, which PgBouncer refuses or ignores. Each transaction sets it instead."""
    options = given.pop("options", "")
    found = [one for one in _OPTION.finditer(options) if one["name"].lower().replace("-", "_") == "search_path"]
    for one in reversed(found):
        options = options[: one.start()] + options[one.end() :]
    if options.strip():
        given["options"] = options
    return re.sub(r"\\(.)", r"\1", found[-1]["value"]) if found else None


def _connect(given: dict[str, Any]) -> Any:
    import psycopg

    settings = psycopg.conninfo.make_conninfo("", **(_CONNECTING | given))

    def is_running() -> bool:
        return psycopg.pq.PGconn.ping(settings.encode()) == psycopg.pq.Ping.OK

    was_running = is_running()
    try:
        return psycopg.connect(settings, autocommit=True, prepare_threshold=None)
    except psycopg.Error as error:
        is_refused = was_running and is_running()  # a server that stops meanwhile has refused nobody
        raise DatabaseError(f"the database: {_first_line(error)}", is_final=is_refused) from None


def _failure(error: Exception) -> DatabaseError:
    if is_missing_table(error):
        elsewhere = (
            "; but if a migration has put them in another schema, end the URL with ?options=-csearch_path%3DNAME"
            if hasattr(error, "sqlstate")
            else ""
        )
        return DatabaseError(f"the database: {_first_line(error)}. {CREATE_ADVICE}{elsewhere}", is_final=True)
    code = str(getattr(error, "sqlstate", None) or getattr(error, "sqlite_errorname", ""))
    is_final = code.startswith(("42", "25006", "SQLITE_NOTADB", "SQLITE_READONLY"))  # a right is missing, or it is a standby
    return DatabaseError(f"the database: {_first_line(error)}", is_final)


def _first_line(error: Exception) -> str:
    return str(error).partition("\n")[0]
