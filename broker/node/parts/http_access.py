"""The cluster's users and ACLs for requests over HTTP. A login that one of the node's listeners accepts counts there, too."""

from __future__ import annotations

import asyncio
from base64 import b64decode
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from broker.config import PLAIN_LISTENER, ListenerConfig, NodeConfig
from broker.refused import Refused
from broker.security.acls import ANONYMOUS, CLUSTER_NAME
from broker.security.mechanism import Identity, LoginError, LoginUnavailableError
from broker.security.principals import subject_of, user_of
from broker.serving.services import Services
from broker.settings import int_setting
from chronik._base.address import canonical_host
from chronik._kafka.security.acls import Operation, Resource

_WRONG = {"password": "the user name or the password is wrong", "bearer": "the token is wrong", "certificate": "the certificate names no user"}


class HttpAccess:
    """Implements `admin_api.view.ClusterAccess`. Until `attach`, the metadata may be out of date, and all methods raise Refused.

    They also do while `is_closed()`: a Kafka port is closed, because this node lacks the others' logins or ACLs.
    """

    def __init__(self) -> None:
        self._attached: tuple[Services, NodeConfig] | None = None
        self.is_closed: Callable[[], bool] = bool

    def attach(self, services: Services, config: NodeConfig, is_closed: Callable[[], bool] = bool) -> None:
        self.is_closed = is_closed
        self._attached = services, config

    def _ready(self) -> tuple[Services, NodeConfig]:
        if self._attached is None:
            raise Refused(
                "no_leader", "this node is not ready, and cannot check users", "send admin.token, or run the command on its machine as root"
            )
        if self.is_closed():
            raise Refused("no_leader", "this node admits no users, because it lacks the others' logins or ACLs", "use another node")
        return self._attached

    async def log_in(self, login: str, proof: str) -> str:
        """The user of a "password" (as in HTTP Basic), a "bearer" token, or a verified "certificate" (DER in base64)."""
        services, _ = self._ready()
        try:
            return await self._user(login, proof)
        except LoginUnavailableError as error:
            raise Refused("no_leader", "the login cannot be checked now", "try again, or use another node") from error
        except LoginError as error:
            services.dispatcher.stats.logins_failed += 1
            services.authentication.warn(f"login over HTTP failed: {error}")
            await asyncio.sleep(int_setting(services.broker.settings, "connection.failed.authentication.delay.ms") / 1000)
            raise Refused("unauthorized", _WRONG.get(login, "the login is wrong"), "the log of the node has the reason") from error

    async def _user(self, login: str, proof: str) -> str:
        services, config = self._ready()
        mechanisms = services.authentication.mechanisms
        if login == "bearer":
            issuers = dict.fromkeys(filter(None, (config.issuer, *(via.issuer for via in config.open_listeners))))
            return await _first([partial(mechanisms.check_token, proof, issuer) for issuer in issuers or [None]])
        try:
            if login == "certificate":
                return user_of(subject_of(b64decode(proof)), config.admin.principal_rules)
            user, _, password = b64decode(proof, validate=True).decode().partition(":")
        except ValueError as error:
            raise LoginError(str(error) if login == "certificate" else "the header Authorization is not UTF-8 in base64") from None
        sources: list[ListenerConfig] = [via for via in config.open_listeners if via.plain_users]
        return await _first([partial(mechanisms.check_password, user, password, via) for via in (*sources, PLAIN_LISTENER)])

    def may(self, user: str, host: str, operation: int, resource: int, name: str = CLUSTER_NAME) -> bool:
        """As for a Kafka client: True while ACLs are not enforced."""
        authorizer = self._ready()[0].authorizer
        if not authorizer.active:
            return True
        rights = authorizer.rights_of(user or ANONYMOUS, canonical_host(host))
        return rights.unlimited or rights.may(operation, resource, name)

    async def allows(self, user: str, host: str, operation: Operation) -> bool | None:
        """Whether ACLs allow an operation on the cluster. None: they are not enforced."""
        return self.may(user, host, operation, Resource.CLUSTER) if self._ready()[0].authorizer.active else None


async def _first(checks: Sequence[Callable[[], Awaitable[Identity]]]) -> str:
    """The user of the first check that passes. One that could not decide counts more than those that refuse, which all give their reason."""
    errors = []
    for check in checks:
        try:
            return (await check()).user
        except LoginError as error:
            errors.append(error)
    raise next((one for one in errors if isinstance(one, LoginUnavailableError)), LoginError("; or ".join(dict.fromkeys(map(str, errors)))))
