import contextlib

import pytasks


def shout(text):
    return text.upper()


if __name__ == "__main__":
    with pytasks.Executor() as executor:
        executor.submit(shout, '<i>"é"</i>').result()
        with contextlib.suppress(AttributeError):
            list(executor.map(shout, ["first", 617, "last"], chunksize=3))
