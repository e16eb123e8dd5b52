import os

from pytasks import File, task


@task(secrets=["BANK_KEY"])
def bank_key() -> str:
    return os.environ["BANK_KEY"]


@task
def shout(text: File) -> File:
    with open("loud.txt", "w") as out:
        out.write(text.read_text().upper())
    return File("loud.txt")


@task(cache=True)
def square(x: int) -> int:
    return x * x


@task(schedule={"cron": "0 3 29 2 *", "missed": "skip"})
def close_books() -> str:
    return "closed"
