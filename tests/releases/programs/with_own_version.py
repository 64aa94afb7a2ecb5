"""A handler reports the version that runs it."""

from results import report

import chronik


@chronik.Topic("questions", str).handler(group="answers")
def answer(question):
    report(chronik.__version__)
