"""Tokens, passwords and addresses work as people save them, and no error shows a secret."""

import base64
import os
import tempfile
import traceback
import unittest
import unittest.mock

from with_node import TestWithNode, add

import pytasks


class Settings(TestWithNode):
    def call_with(self, **environment):
        """Returns the first Authorization header of a call."""
        self.node.requests.clear()
        pytasks.connect("")
        with unittest.mock.patch.dict(os.environ, {"PYTASKS_ADDR": self.node.url, **environment}):
            self.assertEqual(add.remote(1), 2)
        return next(token for method, path, token in self.node.requests if method == "POST")

    def test_variables(self):
        for form in "%s\r", "%s\r\n", " %s ", "\ufeff%s\r":
            with self.subTest(form):
                header = self.call_with(PYTASKS_TOKEN=form % "abc", PYTASKS_ADDR=form % (self.node.url + "/,"))
                self.assertEqual(header, "Bearer abc")

    def test_passwords(self):
        want = "Basic " + base64.b64encode("ann:pä ss".encode()).decode()
        self.assertEqual(self.call_with(PYTASKS_USER="ann\r", PYTASKS_PASSWORD="\ufeffpä ss\r"), want)
        for encoding in "utf-8", "utf-8-sig", "utf-16":
            with self.subTest(encoding), tempfile.NamedTemporaryFile() as file:
                file.write("pä ss\r\n".encode(encoding))
                file.flush()
                self.assertEqual(self.call_with(PYTASKS_USER="ann", PYTASKS_PASSWORD_FILE=file.name), want)

    def test_password_that_ends_with_a_carriage_return(self):
        self.node.faults = [401]
        self.call_with(PYTASKS_PASSWORD="pass\r")
        self.assertEqual(self.node.requests[1][2], "Basic " + base64.b64encode(b"admin:pass\r").decode())

    def test_errors_show_no_secret(self):
        host = self.node.url[len("http://"):]
        secret = "hunter2"
        for settings in [
            {"token": secret + "\nmore"},
            {"token": secret + "€"},
            {"address": "ftp://me:%s@%s" % (secret, host)},
            {"address": "http://me:%s/x@%s" % (secret, host)},
            {"address": "http://me:%s,x@%s" % (secret, host)},
            {"address": "http://me:%s#@%s" % (secret, host)},
            {"address": "http://%s?token=%s" % (host, secret)},
            {"address": "eyJhbGci.eyJzdWIi." + secret},
        ]:
            with self.subTest(settings), self.assertRaises(ValueError):
                try:
                    pytasks.connect(**{"address": host, **settings})
                except ValueError:
                    self.assertNotIn(secret, traceback.format_exc())
                    raise
        pytasks.connect(host)

    def test_address_with_a_password(self):
        pytasks.connect(self.node.url.replace("//", "//me:hunter2@"))
        future = add.submit(1)
        self.assertEqual((future.result(), future.url), (2, "%s/#task/%s" % (self.node.url, future.id)))


if __name__ == "__main__":
    unittest.main()
