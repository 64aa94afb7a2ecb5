"""The hooks of schemathesis for `admin_api.py`. They run in its own environment, which has no Chronik."""

import os
from urllib.parse import urlencode

import schemathesis

QUERY_BYTES_MAX = int(os.environ["QUERY_BYTES_MAX"])


@schemathesis.hook
def filter_case(context, case):
    """Leave out a request that is too long to reach a route.

    A node refuses it and closes the connection while the rest still arrives, so schemathesis would see a reset instead of the status.
    """
    return len(urlencode(case.query or {}, doseq=True)) <= QUERY_BYTES_MAX
