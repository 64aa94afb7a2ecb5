"""A world whose controller keeps delegation tokens and ACLs."""

from base64 import b64encode

from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.security.delegation import SECRET_KEY
from chronik._kafka.client.connection.login import Login
from chronik._kafka.security.credentials import SHA_512
from tests.unit.handlers.fakes import World
from tests.unit.handlers.logins import log_in
from tests.unit.handlers.rights import build, message

CREATE, RENEW, EXPIRE, DESCRIBE = 38, 39, 40, 41
SETTINGS = {SECRET_KEY: "hush", "delegation.token.expiry.time.ms": "10000", "connection.failed.authentication.delay.ms": "0"}


class TokenWorld(World):
    def __init__(self):
        super().__init__(SETTINGS)
        self.ahead_ms = 0
        self.broker.wall_time_ms = lambda: self.clock.now_ms() + self.ahead_ms
        self.broker.controller.submit = self.submit

    async def submit(self, operation, timeout_ms=0):
        old = self.broker.image
        draft = Draft(old, ControllerPolicy(wall_time_ms=self.broker.wall_time_ms, passed_ms=self.clock.now_ms))
        result = operation.execute(draft)
        self.broker.image = draft.image
        self.services.authentication.changed(old, draft.image)
        return result

    async def ask(self, key, user="ann", client=None, **body):
        request = build(message(key, "Request"), body)
        return await (client or self.client(user)).acall(request, message(key, "Response"), request.max_version)

    async def job(self, token, mechanism=SHA_512, delegated=True):
        client = self.client()
        await log_in(client, Login(token.token_id, b64encode(token.hmac).decode(), mechanism, delegated))
        return client

    async def seen(self, user, owners=None):
        return [one.hmac for one in (await self.ask(DESCRIBE, user, owners=owners)).tokens]
