"""The changes of tasks and workflows."""

import time
from urllib.parse import urlencode

from .._base.json_text import loads
from .._calls.options import read_moment
from .._transport.backoff import Backoff

WAIT = 20  # how long a node may wait for events, in seconds; many proxies cut a request off after 30


def follow(nodes, filters, since, after):
    """Returns a generator of events. It asks for the current position at once, so that it also yields the events
    that happen between this call and the loop of the caller."""
    query = {name: value for name, value in filters.items() if value}
    if since:
        moment = read_moment(since)
        since = moment if isinstance(moment, str) else "%.3fs" % moment
    page = read(nodes, {**query, "since": since, "after": after}, 0)

    def pages():
        nonlocal page
        backoff = Backoff()
        while True:
            yield from page["events"]
            position, asked = page["after"], time.monotonic()
            page = read(nodes, {**query, "after": position}, WAIT)
            if page["events"] or page["after"] != position or time.monotonic() - asked > WAIT / 2:
                backoff.reset()
            else:  # the node did not wait, for example because it shuts down
                backoff.pause()

    return pages()


def read(nodes, query, wait):
    query = {name: value for name, value in query.items() if value}
    path = "/events?wait=%d&%s" % (wait, urlencode(query, doseq=True))
    # After the first answer, retry without a limit until a node answers: the loop continues where it was.
    return loads(nodes.read("GET", path, wait=wait, patience=float("inf") if wait else None))
