"""One node with four listeners, all mechanisms and an issuer of tokens. Only ann may write to the topic "ann"; everybody may write to "open"."""

from contextlib import contextmanager
from types import SimpleNamespace

from chronik._kafka.security.jaas import PLAIN_MODULE
from cli.config.sources import own_variable
from tests.integration.support.commands import kraft_ctl
from tests.support.certificates import expire, make_authority, make_certificate, make_pkcs12
from tests.support.issuer import LocalIssuer
from tests.support.processes import ProcessCluster, free_ports

PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
PASSWORDS = {"PLAIN": "jaas-hush", "SCRAM-SHA-256": "stored-hush", "SCRAM-SHA-512": "stored-hush"}
BAD_CERTIFICATES = ("old", "stranger", "self-signed")


def _make_certificates(folder):
    """Each also as NAME.both, with its key."""
    authority = make_authority(folder)
    for name in ("node", "ann", "old"):
        make_certificate(authority, name)
    expire(authority, folder / "old.pem")
    make_certificate(make_authority(folder, "self-signed"), "stranger")
    for name in ("ann", *BAD_CERTIFICATES):
        (folder / f"{name}.both").write_text((folder / f"{name}.pem").read_text() + (folder / f"{name}.key").read_text())
    return authority


@contextmanager
def login_site(folder):
    authority = _make_certificates(folder)
    cluster = ProcessCluster(folder, 1)
    node = cluster.nodes[1]
    servers = {name: f"127.0.0.1:{port}" for name, port in zip(PROTOCOLS, (node.kafka, *free_ports(3)), strict=True)}
    (folder / "jaas.conf").write_text(f'KafkaServer {{ {PLAIN_MODULE} required user_ann="jaas-hush"; }};')
    issuer = LocalIssuer()
    settings = issuer.settings | {
        "listeners": ",".join(f"{name}://{address}" for name, address in servers.items()),
        "ssl.keystore.location": make_pkcs12(folder / "node.pem", "store-hush"),
        "ssl.keystore.password": "store-hush",
        "ssl.truststore.location": authority,
        "ssl.client.auth": "required",
        "ssl.principal.mapping.rules": "RULE:^CN=(.+)$/$1/",
        "sasl.enabled.mechanisms": ",".join([*PASSWORDS, "OAUTHBEARER"]),
        "connection.failed.authentication.delay.ms": 0,
        "delegation.token.secret.key": "key-hush",
        "authorizer.class.name": "StandardAuthorizer",
        "super.users": "User:ann",
    }
    node.environment |= {own_variable(name): str(text) for name, text in settings.items()}
    node.environment |= {"CHRONIK_KAFKA_SETUP": "true", "KAFKA_OPTS": f"-Djava.security.auth.login.config={folder}/jaas.conf"}

    def ctl(command, **variables):
        variables = variables or {"CHRONIKCTL_BEARER_TOKEN": issuer.token("ann")}
        return kraft_ctl(cluster, *command.split(), CHRONIKCTL_BOOTSTRAP_SERVERS=servers["SASL_PLAINTEXT"], **variables)

    with issuer, cluster:
        for done in (kraft_ctl(cluster, "user", "create", "ann", text="stored-hush"), ctl("acl add * --producer --topic open")):
            assert done.returncode == 0, done.stderr
        yield SimpleNamespace(folder=folder, servers=servers, issuer=issuer, ctl=ctl, authority=str(authority))
        assert cluster.surprises() == []
        assert not any(secret in cluster.log_tails(10_000) for secret in ("hush", "eyJ"))
