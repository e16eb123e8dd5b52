"""Gets a new token before the current one expires: with a password, or with the token itself."""

import base64
import http.client
import json
import os
import threading
import time

from .._base.interruptible import holding
from .._base.text import clean_variable, read_passwords
from .._values.failures import ClusterError

FIRST_USER = "admin"
RENEW_AGAIN = 10  # how long to wait after a renewal that has failed, in seconds


class Login:
    """A user with a password, and their current token."""

    def __init__(self, user, *passwords):
        """If there are several passwords, the first that works counts."""
        user = clean_variable(user or "") or FIRST_USER
        self.basics = [
            "Basic " + base64.b64encode(("%s:%s" % (user, password)).encode(errors="surrogateescape")).decode()
            for password in passwords
        ]
        self.token = None
        self.began = self.renew_at = 0.0  # from time.time, which also counts while a laptop sleeps
        self.process, self.lock = os.getpid(), threading.RLock()

    def valid_token(self, nodes):
        """Returns a token that is valid for a while. nodes is a pytasks._transport.nodes.Nodes."""
        if self.process != os.getpid():  # a thread of the parent may have held the lock
            self.process, self.lock = os.getpid(), threading.RLock()
        with holding(self.lock):
            if not self.began <= time.time() < self.renew_at:
                began = time.time()
                self.token = self.log_in(nodes)
                issued, expires = times_of(self.token)
                self.began, self.renew_at = began, began + (expires - issued) / 2  # the clock here does not matter
            return self.token

    def log_in(self, nodes):
        for basic in self.basics:
            try:
                token = nodes.request("POST", "/token", b"", {"Authorization": basic})["token"]
            except ClusterError as err:
                if err.status != 401 or basic is self.basics[-1]:
                    raise
            else:
                self.basics = [basic]
                return token

    def forget(self, token):
        """Notes that the cluster has refused a token."""
        if token == self.token:
            self.renew_at = 0.0


class Renewal:
    """Exchanges a token that the user has set for newer ones. The cluster allows that for a day after the login."""

    def __init__(self):
        self.state = None, None, 0.0  # the user's token, the newest one for it, and when to renew that

    def newest(self, token):
        given, newest, _ = self.state
        return newest if token == given else token

    def is_due(self, token):
        """Reports whether half of the time of a token is over."""
        if token != self.state[0]:
            self.state = token, token, sum(times_of(token)) / 2
        return time.time() >= self.state[2]

    def keep_valid(self, token, nodes):
        """Renews a token if half of its time is over. If that fails, the token stays in use until it expires."""
        if not self.is_due(token):
            return
        newest, now = self.newest(token), time.time()
        self.state = token, newest, now + RENEW_AGAIN
        try:
            response = nodes.send(nodes.in_turn()[0], "POST", "/token", b"", None, 0)
            answer = response.finish()
            if response.status == 200:
                newest = json.loads(answer)["token"]
                issued, expires = times_of(newest)
                self.state = token, newest, now + (expires - issued) / 2
            elif response.status in (401, 403):
                self.state = token, newest, float("inf")
        except (OSError, ValueError, KeyError, http.client.HTTPException):
            pass


def times_of(token):
    """Returns when a token was issued and when it expires, by the clock of the cluster. A token that does not say so
    never expires."""
    try:
        payload = token.split(".")[1]
        claims = json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))
        return float(claims["iat"]), float(claims["exp"])
    except (LookupError, TypeError, ValueError):
        return 0.0, float("inf")


def from_environment():
    """Returns the Login that the environment variables describe, or None."""
    user, password = os.environ.get("PYTASKS_USER"), os.environ.get("PYTASKS_PASSWORD")
    if password:  # "$(cat FILE)" keeps the byte order mark and the CR of a file, but a password may also have them
        return Login(user, *dict.fromkeys([password.lstrip("\ufeff").rstrip("\r\n"), password]))
    file = clean_variable(os.environ.get("PYTASKS_PASSWORD_FILE", ""))
    return Login(user, *read_passwords(os.path.expanduser(file))) if file else None
