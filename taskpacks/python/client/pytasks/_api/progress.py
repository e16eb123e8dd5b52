"""The progress bar of map."""

import sys
import time

WIDTH = 30
WIDEST = 79  # of the whole text: if it wrapped, "\r" would only return to the start of its last line
INTERVAL = 0.1  # seconds between two updates


class Bar:
    """Shows on a terminal or in a notebook how many tasks are finished."""

    def __init__(self, name, total, shown=None):
        """total is None if it is unknown. By default, the bar is shown on terminals and in notebooks."""
        self.name, self.total = name, total
        self.out = sys.stdout if in_notebook() else sys.stderr
        self.shown = (in_notebook() or self.out is not None and self.out.isatty()) if shown is None else shown
        self.began, self.updated, self.length = time.monotonic(), 0.0, 0
        self.asked, self.progress = self.began, None  # when it last asked for the Progress of a task, and the answer

    def update(self, finished, last=False):
        """finished has the count of finished tasks, and of the failed ones among them."""
        now = time.monotonic()
        if not self.shown or not last and now - self.updated < INTERVAL:
            return
        self.updated = now
        text = self.text(finished.count, finished.failed, now - self.began, last)[:WIDEST]
        padding = " " * (self.length - len(text))
        self.length = 0 if last else len(text)
        self.out.write("\r" + text + padding + ("\n" if last else ""))
        self.out.flush()

    def clear(self):
        """Removes the bar from its line, because the program may print there."""
        if self.length:
            self.out.write("\r" + " " * self.length + "\r")
            self.out.flush()
            self.length = 0

    def text(self, done, failed, seconds, last):
        text = "%s %d" % (self.name, done)
        if self.total:
            full = WIDTH * min(done, self.total) // self.total
            text = "%s [%s%s] %d/%d" % (self.name, "#" * full, "." * (WIDTH - full), done, self.total)
        if failed:
            text += ", %d failed" % failed
        if last:
            return text + " in %s" % duration(seconds)
        if self.total and done:
            text += ", %s left" % duration(seconds / done * (self.total - done))
        if self.progress:
            text += ", next: %d%% %s" % (100 * self.progress.fraction, " ".join(self.progress.text.split()))
        return text


def duration(seconds):
    if seconds < 60:
        return "%.1f s" % seconds
    minutes, seconds = divmod(round(seconds), 60)
    return "%d:%02d:%02d" % (minutes // 60, minutes % 60, seconds) if minutes >= 60 else "%d:%02d" % (minutes, seconds)


def in_notebook():
    """Reports whether this program runs in a notebook, where the output is no terminal but shows \\r like one."""
    ipython = sys.modules.get("IPython")
    shell = ipython and ipython.get_ipython()
    return type(shell).__name__ == "ZMQInteractiveShell"
