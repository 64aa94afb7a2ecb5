"""An application reports to Sentry, and serves its own metrics for Prometheus."""

import os

import prometheus_client
import sentry_sdk
from results import report
from sentry_sdk.transport import Transport

import chronik


class Reporting(Transport):
    def capture_envelope(self, envelope):
        event = envelope.get_event()
        if event is not None and "exception" in event:
            report([event["exception"]["values"][-1]["value"], event["tags"]["order"]])


sentry_sdk.init("http://key@127.0.0.1/1", transport=Reporting)
prometheus_client.start_http_server(int(os.environ["METRICS_PORT"]), "127.0.0.1")
shipped = prometheus_client.Counter("shipped", "Orders that were shipped.")
orders = chronik.Topic("orders", str)


@orders.handler(group="shipping", attempts=1)
def ship(order):
    sentry_sdk.set_tag("order", order)
    if order == "empty":
        raise ValueError("nothing to ship")
    shipped.inc()
