"""The settings with which each client library connects to a test cluster."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode


@dataclass(frozen=True, slots=True)
class Access:
    """How one user connects. `protocol`: Kafka's `security.protocol`. `certificate_file` has the key, too. None: not needed."""

    servers: str
    registry_url: str
    protocol: str
    mechanism: str | None = None
    user: str | None = None
    password: str | None = None
    ca_file: str | None = None
    certificate_file: str | None = None

    def for_confluent_kafka(self) -> dict[str, Any]:
        login = {"sasl.mechanism": self.mechanism, "sasl.username": self.user, "sasl.password": self.password}
        return _given({"bootstrap.servers": self.servers, "security.protocol": self.protocol, **login, **self._locations()})

    def for_schema_registry(self) -> dict[str, Any]:
        login = None if self.user is None else f"{self.user}:{self.password}"
        return _given({"url": self.registry_url, "basic.auth.user.info": login, **self._locations()})

    def for_kafka_python(self) -> dict[str, Any]:
        return _given({**self._arguments(), "ssl_cafile": self.ca_file, "ssl_certfile": self.certificate_file, "ssl_keyfile": self.certificate_file})

    def for_aiokafka(self) -> dict[str, Any]:
        context = None
        if self.protocol.endswith("SSL"):
            import ssl

            context = ssl.create_default_context(cafile=self.ca_file)
            if self.certificate_file is not None:
                context.load_cert_chain(self.certificate_file)
        return _given({**self._arguments(), "ssl_context": context})

    def for_celery(self) -> str:
        scheme = "chroniks" if self.protocol.endswith("SSL") else "chronik"
        login = "" if self.user is None or self.password is None else f"{quote(self.user, safe='')}:{quote(self.password, safe='')}@"
        query = urlencode(_given({"login_method": self.mechanism, "ssl_ca_certs": self.ca_file, "ssl_certfile": self.certificate_file}))
        return ";".join(f"{scheme}://{login}{server}{'?' if query else ''}{query}" for server in self.servers.split(","))

    def _locations(self) -> dict[str, str | None]:
        return {"ssl.ca.location": self.ca_file, "ssl.certificate.location": self.certificate_file, "ssl.key.location": self.certificate_file}

    def _arguments(self) -> dict[str, Any]:
        login = {"sasl_mechanism": self.mechanism, "sasl_plain_username": self.user, "sasl_plain_password": self.password}
        return {"bootstrap_servers": self.servers.split(","), "security_protocol": self.protocol, **login}


def _given(settings: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in settings.items() if value is not None}
