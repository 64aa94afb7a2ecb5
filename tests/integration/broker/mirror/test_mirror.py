"""Mirrors between real nodes: the commands of docs/guides/moving-from-kafka.md, and a source with TLS, logins and ACLs."""

import gzip
import json

import pytest

from chronik._kafka.client.administration import quotas
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.security.quotas import entity_of
from tests.conformance.mirror import chronik
from tests.conformance.moving_page import run_page
from tests.integration.support.commands import SECRET, ctl
from tests.support.certificates import make_authority, make_certificate, make_pkcs12
from tests.support.issuer import LocalIssuer
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow


def test_the_page_about_moving(tmp_path, request):
    with chronik(tmp_path / "old", 1) as source, chronik(tmp_path / "new", 1) as target:
        run_page(source.bootstrap, target, tmp_path, request.config.getoption("--rewrite-golden", default=False), is_kafka=False)
        assert "the source is this cluster" in ctl(target, f"mirror create self --from {target.bootstrap}", code=2)
        assert "another topic of that name" in ctl(target, f"mirror create again --from {source.bootstrap} --dry-run")
        assert "no regular expression" in ctl(target, f"mirror create again --from {source.bootstrap} --topics *", code=2)
        assert "there is no mirror old" in ctl(target, "mirror status old", code=4)
        assert target.surprises() == []


@pytest.mark.long
def test_users_quotas_schemas_and_a_cancelled_revert(tmp_path):
    with chronik(tmp_path / "old", 1) as source, chronik(tmp_path / "new", 1) as target:
        for line in ("topic create orders", "topic create _schemas", "user create ann"):
            ctl(source, line, SECRET)
        quota = entity_of([("user", "ann")]), {"producer_byte_rate": 1e6}
        with Client(parse_servers(source.bootstrap), 60) as client:
            quotas.change(client, *quota)
        notes = ctl(target, f"mirror create old --from {source.bootstrap}")
        assert "only with --quotas" in notes and "user import: ann" in notes
        users = tmp_path / "users"
        users.write_text(f"ann={SECRET}\n{SECRET}\n")
        assert "line 2" in ctl(target, f"user import {users}", code=2)
        users.write_text(f"# the shop\r\nann={SECRET}=\r\n")
        assert "created user ann" in ctl(target, f"user import {users}") and "exists" in ctl(target, f"user import {users}")
        ctl(target, "mirror alter old --quotas")
        assert "with the last topics" in ctl(target, "mirror promote old --topics _schemas --yes", code=1)
        assert "warning" not in ctl(target, "mirror promote old --yes --quiet-for 1ms")
        with Client(parse_servers(target.bootstrap), 60) as client:
            assert quotas.find(client) == dict([quota])
        assert "promoted before" in ctl(target, "mirror promote old --yes --force", code=1)
        assert "copies nothing more" in ctl(target, "mirror alter old --topics more", code=1)
        assert "with the first topics" in ctl(target, "mirror revert old --topics orders --yes", code=1)

        ctl(target, "produce orders", "x" * 2000, USER="ann", PASSWORD=f"{SECRET}=")
        ctl(source, "config set topic orders max.message.bytes=1000")
        assert "MESSAGE_TOO_LARGE" in ctl(target, "mirror revert old --yes --quiet-for 1ms --timeout 3", code=1)
        assert "has closed the topic" in ctl(target, "produce orders", "more", code=1)
        assert "unfinished" in ctl(target, "mirror delete old --delete-topics --yes", code=1)
        ctl(target, "mirror revert old --cancel --yes")
        ctl(target, "produce orders", "more")
        ctl(source, "config set topic orders max.message.bytes=100000")
        assert "has received 2 records" in ctl(target, "mirror revert old --yes --quiet-for 1ms")
        assert ctl(source, "consume orders").split() == ["x" * 2000, "more"] and target.surprises() == []


@pytest.fixture
def issuer():
    with LocalIssuer() as running:
        yield running


def test_a_source_with_tls_logins_and_acls(tmp_path, issuer):
    authority = make_authority(tmp_path)
    (certificate, key), (own, own_key) = make_certificate(authority, "node"), make_certificate(authority, "mirror")
    (tmp_path / "both.pem").write_text(own.read_text() + own_key.read_text())
    environment = {
        "CHRONIK_KAFKA_TLS_CERT_FILE": str(certificate),
        "CHRONIK_KAFKA_TLS_KEY_FILE": str(key),
        "CHRONIK_KAFKA_TLS_CLIENT_CA_FILE": str(authority),
        "CHRONIK_KAFKA__SASL_ENABLED_MECHANISMS": "PLAIN,SCRAM-SHA-512,OAUTHBEARER",
        **{f"CHRONIK_KAFKA__{name.upper().replace('.', '_')}": value for name, value in issuer.settings.items()},
    }
    login = {"USER": "ann", "PASSWORD": SECRET, "TLS_CA": authority, "TLS_CERT": tmp_path / "both.pem"}

    def config(mechanism="SCRAM-SHA-512", password=SECRET, trusted=authority, client="ann"):
        (tmp_path / "client.properties").write_text(
            f"security.protocol=SASL_SSL\nsasl.mechanism={mechanism}\nssl.truststore.location={trusted}\n"
            f'sasl.jaas.config=a.LoginModule required username="ann" password="{password}" clientId="{client}" clientSecret="{password}";\n'
            f"sasl.oauthbearer.token.endpoint.url={issuer.url}/token\n"
            f"ssl.keystore.location={make_pkcs12(own, 'changeit')}\nssl.keystore.password=changeit\n"
        )
        return f"--command-config {tmp_path / 'client.properties'}"

    def ends():
        return [one["end_offset"] for one in json.loads(target.nodes[1].get("/admin/mirrors/status?name=old")[1])["partitions"]]

    with ProcessCluster(tmp_path / "old", 1, environment) as source, chronik(tmp_path / "new", 1) as target:
        ctl(source, "user create ann", SECRET)
        ctl(source, "config set broker all super.users=User:ann authorizer.class.name=StandardAuthorizer", **login)
        ctl(source, "acl add bob --topic orders --operation read", **login)
        ctl(source, "topic create orders", **login)
        ctl(source, "produce orders", ("x" * 500_000 + "\n") * 6, **login)
        create = f"mirror create old --from {source.bootstrap} --acls"
        assert "security.protocol" in ctl(target, create, code=1)
        assert "SASL_AUTHENTICATION_FAILED" in ctl(target, f"{create} {config(password='wrong')}", code=1)
        assert "CERTIFICATE_VERIFY_FAILED" in ctl(target, f"{create} {config(trusted=make_authority(tmp_path, 'other'))}", code=1)
        assert "1 ACL;" in ctl(target, f"{create} {config()}")
        wait_until("the copy", lambda: ends() == [6])
        assert "not sent to other addresses" in ctl(target, f"mirror alter old --from {target.bootstrap}", code=2)
        ctl(target, f"mirror alter old {config('PLAIN')}")
        assert "refuses the issuer's token" in ctl(target, f"mirror alter old {config('OAUTHBEARER', client='expired')}", code=1)
        ctl(target, f"mirror alter old {config('OAUTHBEARER')}")
        ctl(source, "produce orders", "more\n", **login)
        wait_until("the copy with the new login", lambda: ends() == [7])
        node = target.nodes[1]
        wait_until("metrics", lambda: 'chronik_mirror_lag_records{mirror="old",topic="orders"} 0' in node.get("/metrics")[1])
        ctl(target, "config set broker all super.users=User:ANONYMOUS authorizer.class.name=StandardAuthorizer")
        wait_until("the ACL", lambda: "bob" in ctl(target, "acl list"))
        ctl(target, "mirror alter old --no-acls")
        ctl(target, f"collect-diagnostics --output {tmp_path / 'all.tar.gz'}")
        shown = gzip.decompress((tmp_path / "all.tar.gz").read_bytes()).decode("latin-1") + ctl(target, "dump-state") + node.log.read_text()
        assert SECRET not in shown and "PRIVATE KEY" not in shown and target.surprises() == []
