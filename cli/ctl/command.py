"""Adds commands to the command line: their common flags, the output in the wanted format, and exit codes.

A command is a function of a `Session` and its own flags that returns an `Answer`. It imports what it needs when it runs, so that `--help` is fast.
"""

from __future__ import annotations

import inspect
import os
import sys
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

from chronik._base.terminal import escapes_of, shown
from chronik._values.address import LOCAL_ADMIN as LOCAL_ADMIN
from chronik._values.address import LOCAL_CLUSTER as LOCAL_CLUSTER
from chronik._values.text import bare
from cli.ctl.exits import CommandError, Exit, explain, explained, usage, warn
from cli.ctl.output import FORMATS, Answer, render
from cli.output import discard_output

if TYPE_CHECKING:
    from chronik._cluster.handle import ClusterHandle
    from chronik._cluster.sources import RegistryRules
    from chronik._formats.registry import RegistryClient
    from chronik._kafka.client.connection.client import Client
    from chronik._kafka.client.connection.login import Access
    from chronik._sql.kafka_source import HttpRegistry
    from cli.ctl.admin import Admin
    from cli.ctl.identity import Place
    from cli.ctl.registry import Registry

CLIENT_ID = "kraft-ctl"
ADMIN_VARIABLE = "CHRONIKCTL_ADMIN"
TIMEOUT_S = 10.0
CHANGE_TIMEOUT_S = 60.0
TIMEOUT_S_MAX = 2_000_000.0
"""Requests carry their timeout as 31 bits of milliseconds."""
WATCH_S = 2.0


def _seconds(text: str | float) -> float:
    """The value of --timeout: seconds, or a duration with a unit."""
    try:
        seconds = float(text)
    except ValueError:
        from chronik._values.duration import read_duration_ms

        try:
            seconds = read_duration_ms(str(text), 1000) / 1000
        except ValueError as error:
            raise typer.BadParameter(str(error)) from None
    if not seconds >= 0.1:
        raise typer.BadParameter("must be at least 0.1 seconds")
    return min(seconds, TIMEOUT_S_MAX)


ServersFlag = Annotated[
    str | None,
    typer.Option(
        "--bootstrap-server",
        "-b",
        envvar="CHRONIKCTL_BOOTSTRAP_SERVERS",
        help="Brokers to contact first, as host:port,host:port, or as a URL: chroniks://user@host:port.",
        show_default="CHRONIK_URL, or 127.0.0.1:9092, then 9102 and 9112",
    ),
]
AdminFlag = Annotated[
    str | None,
    typer.Option(
        "--admin",
        "-a",
        envvar=ADMIN_VARIABLE,
        help="Admin addresses of nodes, as host:port,host:port; with TLS, https://host:port. The first one that responds is used.",
        show_default="found through the brokers, or 127.0.0.1:8080, then 8090 and 8100",
    ),
]
TokenFlag = Annotated[
    str | None, typer.Option("--token", envvar="CHRONIKCTL_TOKEN", help="admin.token, or a JWT of your issuer. Root needs none on a node's machine.")
]
RegistryFlag = Annotated[
    str | None,
    typer.Option(
        "--registry",
        envvar="CHRONIKCTL_REGISTRY",
        help="Addresses of the schema registry, as host:port or https://host:port, with commas.",
        show_default="found through the brokers, or 127.0.0.1:8081, then 8091 and 8101",
    ),
]
UserFlag = Annotated[
    str | None,
    typer.Option("--user", envvar="CHRONIKCTL_USER", help="Log in as this user. The password is in $CHRONIKCTL_PASSWORD, or is asked for."),
]
MechanismFlag = Annotated[
    str | None,
    typer.Option("--sasl-mechanism", envvar="CHRONIKCTL_SASL_MECHANISM", help="SCRAM-SHA-512 (default), SCRAM-SHA-256, PLAIN or OAUTHBEARER."),
]
TlsCaFlag = Annotated[
    str | None,
    typer.Option("--tls-ca", envvar="CHRONIKCTL_TLS_CA", help="Use TLS, and trust this file of certificates; system: those of this machine."),
]
TlsCertFlag = Annotated[
    str | None, typer.Option("--tls-cert", envvar="CHRONIKCTL_TLS_CERT", help="File with a certificate of the client and its private key.")
]
_CLIENT_FILE_HELP = "A client's properties with TLS and login, as for Kafka's tools. --user and --tls-ca take precedence."
ClientFileFlag = Annotated[str | None, typer.Option("--command-config", envvar="CHRONIKCTL_COMMAND_CONFIG", metavar="FILE", help=_CLIENT_FILE_HELP)]
ClusterFileFlag = Annotated[str | None, typer.Option("--cluster-config", envvar="CHRONIKCTL_COMMAND_CONFIG", metavar="FILE", help=_CLIENT_FILE_HELP)]
"""For commands whose --command-config is that of another cluster."""
ContextFlag = Annotated[str | None, typer.Option("--context", envvar="CHRONIKCTL_CONTEXT", help="Use the addresses and the login of this context.")]
WatchFlag = Annotated[bool, typer.Option("--watch", "-w", help="Repeat every two seconds until Ctrl-C.")]
FormatFlag = Annotated[str, typer.Option("--format", envvar="CHRONIKCTL_FORMAT", help="Output format: text, json or yaml.")]
TimeoutFlag = Annotated[
    float, typer.Option("--timeout", help="Seconds to wait for responses, including retries.", parser=_seconds, metavar="SECONDS")
]


class Doubt(NamedTuple):
    """A setting that may name another cluster than the default one, which the command is about to use (`cli.ctl.defaults`)."""

    needed: str
    """The key of the address that the command needs."""
    check: Callable[[str, float], None]
    """A function of the default cluster's fingerprint and the timeout, which raises CommandError."""


class Session:
    """What the common flags say, for one command."""

    def __init__(
        self,
        output_format: str = "text",
        timeout_s: float = TIMEOUT_S,
        servers: str = LOCAL_CLUSTER,
        admin: str = LOCAL_ADMIN,
        token: str | None = None,
        access: Mapping[str, str | None] = {},
        registry: str | None = None,
        formats: Sequence[str] = FORMATS,
        note: Mapping[str, str] = {},
        registry_rules: RegistryRules | None = None,
        has_named_brokers: bool = False,
        doubt: Doubt | None = None,
    ) -> None:
        """`note`: of the node in this container (`cli.local_node`). `has_named_brokers`: they lead to the ports that nobody has named."""
        if output_format not in formats:
            raise usage(f"--format is '{output_format}', but must be one of {', '.join(formats)}")
        self.output_format = output_format
        self.timeout_s = timeout_s
        self._servers = servers
        self._admin = admin
        self._token = token
        self._registry = registry
        self._registry_rules = registry_rules
        self._has_named_brokers = has_named_brokers
        self._doubt = doubt
        self._found_admin: Place | None = None
        self._access = access
        self._note = note
        self._client: Admin | None = None

    def cluster(self, may_ask: bool = True) -> ClusterHandle:
        """The brokers and the schema registry. `may_ask`: for a password."""
        from chronik._cluster.handle import ClusterHandle
        from chronik._kafka.client.settings.cluster import never_ask
        from cli.ctl.access import ask_password

        found = {**self.settings(), "registry_rules": self._registry_rules}
        with explained():
            cluster = ClusterHandle.of(found, self.timeout_s, CLIENT_ID, ask_password if may_ask else never_ask)
        if self._doubt is not None and self._doubt.needed != "admin":
            self._doubt.check(_fingerprint_of_brokers(cluster), self.timeout_s)
            self._doubt = None
        return cluster

    def kafka(self) -> Client:
        """A client of the cluster; a context manager."""
        return self.cluster().client()

    def access(self) -> Access:
        """Login and TLS for Kafka connections. May ask for a password."""
        return self.cluster().access

    def admin(self, timeout_s: float | None = None) -> Admin:
        """The client of the admin API. With `timeout_s`, another one, which uses this time instead of --timeout."""
        if timeout_s is not None:
            return self._new_admin(timeout_s)
        if self._client is None:
            self._client = self._new_admin(self.timeout_s)
        return self._client

    def _new_admin(self, timeout_s: float) -> Admin:
        from cli.ctl.admin import Admin

        if self._has_named_brokers and self._admin is LOCAL_ADMIN:
            return Admin(self._find_admin, timeout_s, self._token, {**self._access, "servers": self._servers})
        return Admin(self._admin, timeout_s, self._token, self._access, self._note, self._check_before_change)

    def _check_before_change(self, admin: Admin) -> None:
        """Compare only now, so that a node can still be examined while its cluster is down."""
        if self._doubt is not None and self._doubt.needed == "admin":
            self._doubt.check(admin.identity().fingerprint, min(self.timeout_s, TIMEOUT_S))
            self._doubt = None

    def _find_admin(self, timeout_s: float) -> Place:
        from cli.ctl.finding import find_admin

        if self._found_admin is None:
            self._found_admin = find_admin(self.settings(), min(timeout_s, self.timeout_s))
        return self._found_admin

    def registry(self) -> Registry:
        """The client of the schema registry, with the login and TLS of Kafka connections."""
        from cli.ctl.registry import Registry

        return Registry(self._registry_client())

    def registry_for_queries(self) -> HttpRegistry | None:
        """Return the schema registry. If none is found, only the local cluster has a default, and others get None: most topics need none."""
        from chronik._sql.connecting import registry_of
        from chronik._sql.kafka_source import HttpRegistry
        from cli.ctl.advice import ADVICE

        try:
            client = self._registry_client()
        except CommandError:
            return registry_of(self.cluster(), ADVICE)
        return HttpRegistry(client, is_guessed=self._registry is None, advice=ADVICE)

    def _registry_client(self) -> RegistryClient:
        from cli.ctl.finding import FoundRegistry, find_registry

        cluster = self.cluster()
        place = None
        if self._registry is None and self._has_named_brokers:
            place = find_registry(self.settings(), self.timeout_s)
        elif self._registry is None and self._admin is not LOCAL_ADMIN:
            place = self._registry_of_admin(cluster)
        with explained():
            client = cluster.registry() if place is None else FoundRegistry(place, self.timeout_s, cluster.access)
        if client is None:
            raise usage("the brokers name no schema registry; name that of this cluster with --registry, or in its context")
        return client

    def _registry_of_admin(self, cluster: ClusterHandle) -> Place | None:
        """Return None for the local registry. That is allowed for a node of the local cluster that is too old to name its own."""
        from cli.ctl.defaults import check_admin_address

        place = self.admin().registry()
        if place is None and cluster.registry_rules.is_local:
            check_admin_address(self._admin, _fingerprint_of_brokers(cluster), self.timeout_s)
        return place

    def settings(self) -> dict[str, str | None]:
        """The flags for brokers and registry, completed from the context or CHRONIK_URL."""
        return {"servers": self._servers, "registry": self._registry, **self._access}

    @contextmanager
    def explaining_port(self) -> Iterator[None]:
        """Name the cause if no broker is reached because the first address is another port of a node."""
        try:
            yield
        except Exception as error:
            if not self._has_named_brokers:
                raise
            from chronik._kafka.client.errors import NoBrokerError
            from chronik._kafka.client.settings.addresses import addresses_of
            from cli.ctl.wrong_port import explain_port

            reached_none = isinstance(error, NoBrokerError) or isinstance(error.__cause__, NoBrokerError)
            cause = explain_port(addresses_of(self._servers, "servers")[0]) if reached_none else None
            if cause is None:
                raise
            raise CommandError(Exit.UNREACHABLE, cause) from error

    def confirm(self, question: str, yes: bool) -> None:
        """Ask on a terminal; without one, `yes` (the flag --yes) is needed."""
        if yes:
            return
        if not sys.stdin.isatty():
            raise usage("this needs a confirmation; repeat it with --yes")
        if not typer.confirm(shown(question, sys.stderr), err=True):
            raise CommandError(Exit.FAILED, "nothing was changed")


def _fingerprint_of_brokers(cluster: ClusterHandle) -> str:
    """Read the id from the metadata, which brokers of any release have."""
    from raft.core.cluster_id import fingerprint

    with explained(), cluster.client() as client:
        return fingerprint(client.metadata([]).cluster_id or "")


def _parameter(name: str, annotation: Any, default: Any) -> inspect.Parameter:
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)


_INVOCATION = _parameter("invocation", typer.Context, inspect.Parameter.empty)
LOCAL = (_parameter("output_format", FormatFlag, "text"),)
"""Flags of commands that contact nobody."""
_CONTEXT = _parameter("context", ContextFlag, None)
_COMMON = (_CONTEXT, *LOCAL, _parameter("timeout_s", TimeoutFlag, TIMEOUT_S))
_ACCESS = (
    _parameter("user", UserFlag, None),
    _parameter("sasl_mechanism", MechanismFlag, None),
    _parameter("tls_ca", TlsCaFlag, None),
    _parameter("tls_cert", TlsCertFlag, None),
    _parameter("client_file", ClientFileFlag, None),
)
_SERVERS = _parameter("servers", ServersFlag, None)
KAFKA = (_SERVERS, *_ACCESS, *_COMMON)
"""Flags of commands that speak the Kafka protocol. In each set of flags, the first address is the one that the command needs."""
_ADMIN = (_parameter("admin", AdminFlag, None), _parameter("token", TokenFlag, None))
_HTTPS = tuple(one for one in _ACCESS if one.name != "sasl_mechanism")
BOTH = (_SERVERS, *_ACCESS, *_ADMIN, *_COMMON)
"""Flags of commands that speak the Kafka protocol, and show more of Chronik clusters."""
ADMIN = (*_ADMIN, _SERVERS, *_HTTPS, *_COMMON)
"""Flags of commands that use the admin API."""
ADMIN_ACCESS = (*_ADMIN, _SERVERS, *_ACCESS, *_COMMON)
"""Flags of commands that connect to the brokers that the admin API names."""
_REGISTRY = _parameter("registry", RegistryFlag, None)
REGISTRY = (_REGISTRY, _SERVERS, *_ACCESS, *_COMMON)
"""Flags of commands that use the schema registry."""
RECORDS = (_SERVERS, _REGISTRY, *_ACCESS, *_COMMON)
WATCH = _parameter("watch", WatchFlag, False)
ADMIN_READ = (WATCH, *ADMIN)
ADMIN_CHANGE = (
    *_ADMIN,
    _SERVERS,
    *_HTTPS,
    _CONTEXT,
    *LOCAL,
    _parameter("timeout_s", TimeoutFlag, CHANGE_TIMEOUT_S),
)
"""Flags of commands that change the cluster over the admin API. A node responds when the change is done."""


def session_of(
    flags: Mapping[str, Any], formats: Sequence[str] = FORMATS, on_warning: Callable[[str], None] = warn, typed: Collection[str] = ()
) -> Session:
    """From the common flags of a command; None: not given. `typed`: those on the command line. Raises CommandError."""
    from chronik._cluster.commands import for_commands, needed_address
    from cli.local_node import completed, read_note

    note = read_note() if "context" in flags else {}
    with explained():
        given = for_commands(flags, typed, on_warning, is_on_node=bool(note))
    is_for_admin_port = needed_address(flags) == "admin" and "admin" in given
    has_named_brokers = "servers" in given and not is_for_admin_port
    doubt = _doubt_of(flags, typed, given, is_on_node=bool(note))
    if "admin" in given:
        note = {}
    given = completed(given, note)
    if needed_address(flags) == "registry" and not given.keys() & {"servers", "registry"} and os.environ.get(ADMIN_VARIABLE):
        given["admin"] = os.environ[ADMIN_VARIABLE]  # it names its node's registry
    access = {parameter.name: given.pop(parameter.name) for parameter in _ACCESS if parameter.name in given}
    return Session(**given, access=access, formats=formats, note=note, has_named_brokers=has_named_brokers, doubt=doubt)


def _doubt_of(flags: Mapping[str, Any], typed: Collection[str], given: Mapping[str, Any], is_on_node: bool) -> Doubt | None:
    """Return what must be compared with the default cluster, if the command uses that. `given`: the result of `for_commands`."""
    from chronik._cluster.commands import means_own_node, needed_address
    from chronik._cluster.sources import URL

    needed = needed_address(flags)
    admin = given.get("admin") or os.environ.get(ADMIN_VARIABLE)
    if needed == "servers" and "servers" not in given and admin:
        from cli.ctl.defaults import check_admin_address

        return Doubt(needed, partial(check_admin_address, admin))
    if needed and is_on_node and os.environ.get(URL) and means_own_node(flags, typed, given):
        from cli.ctl.defaults import check_url

        return Doubt(needed, check_url)
    return None


def command(
    app: typer.Typer, name: str, common: tuple[inspect.Parameter, ...] = KAFKA, formats: Sequence[str] = FORMATS
) -> Callable[[Callable[..., Answer | None]], Callable[..., Answer | None]]:
    """Decorator that adds a function to `app` as command `name`, with the `common` flags after its own."""

    def add(function: Callable[..., Answer | None]) -> Callable[..., Answer | None]:
        _, *own = inspect.signature(function, eval_str=True).parameters.values()  # without the session

        def run(invocation: typer.Context, **values: Any) -> None:
            flags = {parameter.name: values.pop(parameter.name) for parameter in common}
            flags["output_format"] = bare(flags["output_format"]).lower()
            watch = flags.pop("watch", False)
            typed = {name for name in flags if _is_typed(invocation, name)}

            def answer() -> Answer | None:
                session = session_of(flags, formats, typed=typed)
                with session.explaining_port():
                    return function(session, **values)

            def once() -> int:
                return execute(answer, flags["output_format"])

            raise typer.Exit(repeat(once) if watch else once())

        parameters = [parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY) for parameter in (_INVOCATION, *own, *common)]
        if any(parameter.name == "command_config" for parameter in own):
            parameters = [one.replace(annotation=ClusterFileFlag) if one.name == "client_file" else one for one in parameters]
        run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
        run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
        run.__doc__ = function.__doc__
        app.command(name)(run)
        return function

    return add


def _is_typed(invocation: typer.Context, name: str) -> bool:
    source = invocation.get_parameter_source(name)
    return source is not None and source.name == "COMMANDLINE"


def repeat(once: Callable[[], int]) -> int:
    """Run a command every WATCH_S seconds until Ctrl-C, on a terminal always at its top. Returns the last exit code."""
    code = int(Exit.OK)
    try:
        while code != Exit.USAGE:
            if sys.stdout.isatty():
                print("\x1b[H\x1b[2J", end="")
            code = once()
            time.sleep(WATCH_S)
    except KeyboardInterrupt:
        pass  # the way to end it
    return code


def execute(function: Callable[[], Answer | None], output_format: str) -> int:
    """Run a command, print its result or its error, and return the exit code."""
    try:
        answer = function()
        if answer is None:
            return Exit.OK
        sys.stdout.write(shown(render(answer, output_format), sys.stdout, escapes_of(output_format)))
        sys.stdout.flush()
        return answer.code
    except BrokenPipeError:
        discard_output()
        raise typer.Exit(Exit.FAILED) from None  # also ends --watch
    except Exception as error:
        known = explain(error)
        if known is None:
            raise
        print(shown(f"error: {known}", sys.stderr), file=sys.stderr)
        return known.code


def pairs(items: list[str] | None, flag: str) -> dict[str, str]:
    """Parse repeated name=value. Raises CommandError."""
    found = {}
    for item in items or ():
        name, equals, value = item.partition("=")
        if not equals or not name.strip():
            raise usage(f"{flag} '{item}' is not name=value")
        found[name.strip()] = value
    return found


__all__ = [
    "ADMIN",
    "ADMIN_ACCESS",
    "ADMIN_CHANGE",
    "ADMIN_READ",
    "BOTH",
    "KAFKA",
    "LOCAL",
    "RECORDS",
    "REGISTRY",
    "WATCH",
    "Answer",
    "CommandError",
    "Exit",
    "Session",
    "command",
    "execute",
    "pairs",
    "usage",
]
