"""Secures a cluster as teams do: clients use TLS and log in, nodes use TLS with certificates, and ACLs decide.

The settings are Kafka's, and the same for every system. Loads run as the user `app`, who has only the rights that `grant` gives.
"""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka.admin import (  # type: ignore[attr-defined]
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

import chronik

APP = "app"
ADMIN = "admin"
PREFIX = "bench-"
"""Of all topics, groups and transactional ids of the loads."""
LOGIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
WAIT_SECONDS = 30.0


def password(user: str) -> str:
    return f"{user}-secret"


@dataclass(frozen=True, slots=True)
class Security:
    """`authority`: the certificate that clients and nodes trust. `key_store`: the key and certificate of all nodes."""

    authority: Path
    key_store: Path

    @classmethod
    def create(cls, directory: Path) -> Security:
        """Make the certificates in `directory`."""
        command = [*chronik.program(), "certificates", "create", "node,127.0.0.1", "--dir", str(directory)]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        return cls(directory / "ca.pem", directory / "nodes/node/node.pem")

    def server_properties(self) -> dict[str, str]:
        """For the listeners CLIENTS, BROKERS and CONTROLLER."""
        users = " ".join(f'user_{user}="{password(user)}"' for user in (APP, ADMIN))
        return {
            "listener.security.protocol.map": "CLIENTS:SASL_SSL,BROKERS:SSL,CONTROLLER:SSL",
            "listener.name.brokers.ssl.client.auth": "required",
            "listener.name.controller.ssl.client.auth": "required",
            "listener.name.clients.plain.sasl.jaas.config": f"{LOGIN_MODULE} required {users};",
            "sasl.enabled.mechanisms": "PLAIN",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(self.key_store),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(self.authority),
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": f"User:{ADMIN};User:CN=node,OU=nodes",
        }

    def librdkafka(self, user: str) -> dict[str, str]:
        return {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self.authority),
            "sasl.mechanisms": "PLAIN",
            "sasl.username": user,
            "sasl.password": password(user),
        }

    def java(self) -> dict[str, str]:
        return {
            "security.protocol": "SASL_SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(self.authority),
            "sasl.mechanism": "PLAIN",
            "sasl.jaas.config": f'{LOGIN_MODULE} required username="{APP}" password="{password(APP)}";',
        }


def grant(admin: AdminClient) -> None:
    """Let `app` read and write under names that begin with PREFIX."""
    rights = (
        (ResourceType.TOPIC, AclOperation.READ),
        (ResourceType.TOPIC, AclOperation.WRITE),
        (ResourceType.GROUP, AclOperation.READ),
        (ResourceType.TRANSACTIONAL_ID, AclOperation.WRITE),
    )
    pattern, principal, allow = ResourcePatternType.PREFIXED, f"User:{APP}", AclPermissionType.ALLOW
    acls = [AclBinding(resource, PREFIX, pattern, principal, "*", operation, allow) for resource, operation in rights]
    for created in admin.create_acls(acls).values():
        created.result(WAIT_SECONDS)
