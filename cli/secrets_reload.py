"""Reads the certificates and passwords of a running node again, at SIGHUP, and logs what it has found."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from broker.config import ListenerConfig, NodeConfig
from chronik._kafka.security.credentials import PLAIN
from cli.config import ConfigError, Settings, node_config
from cli.next_start import tls_of

log = logging.getLogger("chronik_server")


class SecretsReload:
    """Runs one reload after the other. `load_again`: see `Settings`. `on_new_passwords` is called when those of `running` have changed."""

    def __init__(self, running: NodeConfig, load_again: Callable[[], Settings] | None, on_new_passwords: Callable[[], None] = lambda: None) -> None:
        self._running = running
        self._load_again = load_again
        self._on_new_passwords = on_new_passwords
        self._turn = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()

    def begin(self) -> None:
        task = asyncio.get_running_loop().create_task(self.run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def run(self) -> None:
        async with self._turn:
            log.info("SIGHUP received: reading certificates and passwords again; other settings need a restart")
            await asyncio.to_thread(self._check_certificates)
            listeners = await asyncio.to_thread(self._read_listeners)
            changed = [_take_passwords(running, listeners.get(running.name)) for running in self._with_plain() if listeners is not None]
            if any(changed):
                self._on_new_passwords()

    def _with_plain(self) -> list[ListenerConfig]:
        return [one for one in self._running.open_listeners if PLAIN in one.mechanisms or PLAIN in one.unusable]

    def _check_certificates(self) -> None:
        """Each port looks at its files for each new connection, so this only tells the operator whether they are usable."""
        from broker.io.key_stores import why_unusable  # slow to import

        for tls in dict.fromkeys(tls_of(self._running)):
            if problem := why_unusable(tls):
                log.warning("%s; new connections still get the old certificate", problem)
            elif tls.cert_file:
                log.info("the certificate in %s is read", tls.cert_file)

    def _read_listeners(self) -> dict[str, ListenerConfig] | None:
        """Return the listeners as they are configured now, by name; None if no passwords can be taken from them."""
        if not self._with_plain():
            return None
        if self._running.worker is not None:
            log.warning("a worker keeps the passwords of its supervisor; send SIGHUP to that process")
            return None
        if self._load_again is None:
            log.warning("the passwords stay as they are: the configuration came from a pipe, and cannot be read again")
            return None
        try:
            return {one.name: one for one in node_config(self._load_again()).open_listeners}
        except ConfigError as error:
            log.warning("the passwords stay as they are, and the ports stay open; a start would now fail: %s", "; ".join(error.problems))
            return None


def _has_users(listener: ListenerConfig) -> bool:
    """Whether PLAIN goes by a JAAS entry, and not by the users of the cluster."""
    return listener.plain_users is not None and PLAIN not in listener.unusable


def _take_passwords(running: ListenerConfig, configured: ListenerConfig | None) -> bool:
    """Replace the users of PLAIN in place, because all parts of the node share them. Returns whether they have changed."""
    has_new_users = configured is not None and _has_users(configured)
    if not _has_users(running):
        if has_new_users:
            log.warning("listener %s has started without a valid JAAS entry, so its new one needs a restart", running.name)
        return False
    if not has_new_users:
        log.warning("listener %s keeps its passwords, because its JAAS entry is now missing or not valid; correct it", running.name)
        return False
    assert configured is not None and configured.plain_users is not None and running.plain_users is not None
    has_changed = configured.plain_users != running.plain_users
    running.plain_users.clear()
    running.plain_users.update(configured.plain_users)
    state = "have changed" if has_changed else "are the same as before"
    log.info("the passwords of listener %s %s; its users: %d", running.name, state, len(running.plain_users))
    return has_changed
