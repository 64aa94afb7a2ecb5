"""Clients of listeners with TLS or logins."""

from __future__ import annotations

from confluent_kafka import Producer

from wal.system import tls_context


def context(site, name=""):
    found = tls_context(ca_file=str(site.folder / "ca.pem"))
    if name:
        found.load_cert_chain(site.folder / f"{name}.pem", site.folder / f"{name}.key")
    return found


def write(config, topic):
    errors, producer = [], Producer(config)
    producer.produce(topic, b"confluent", on_delivery=lambda error, _: errors.append(error and error.code()))
    producer.flush(60)
    return errors
