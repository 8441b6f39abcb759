"""What the Python programs share. The file protocol.rs describes their arguments, their input and their output."""

import os
import sys
import threading
import time
from collections.abc import Callable
from functools import partial

TTL_SECONDS = 10
REQUEST_TIMEOUT_SECONDS = 10
RENEWAL_SECONDS = 3
REOPEN_SECONDS = 0.5
USER = "application"
PASSWORD = os.environ["PARITY_PASSWORD"]

Job = Callable[[], object]
Request = Callable[[int], object]


class Cell:
    """One client with its endpoints."""

    def __init__(self, argument: str) -> None:
        self.name, endpoints = argument.split("=")
        self.endpoints = endpoints.split(",")

    def report(self, kind: str, number: int = 0, error: str = "") -> None:
        message = " ".join(error.split())
        line = f"{time.time_ns() // 1_000_000}\t{self.name}\t{kind}\t{number}\t{message}\n"
        # A single write keeps the lines of the threads apart.
        os.write(sys.stdout.fileno(), line.encode())

    def respond(self, request: Request, number: int) -> None:
        self.report("response", number, error_of(partial(request, number)))

    def repeat(self, job: Job, pause: float, failure: str) -> None:
        """Repeats a job in the background, and reports each exception as the kind `failure`."""

        def loop() -> None:
            while True:
                if error := error_of(job):
                    self.report(failure, error=error)
                time.sleep(pause)

        spawn(loop)


def serve(start: Callable[[Cell], Request | None]) -> None:
    """Starts the cells of the arguments, and then their requests."""
    requests: dict[Cell, Request] = {}
    for cell in map(Cell, sys.argv[1:]):
        if request := start(cell):
            requests[cell] = request
        cell.report("ready")
    for number in map(int, sys.stdin):
        for cell, request in requests.items():
            spawn(partial(cell.respond, request, number))


def spawn(job: Job) -> None:
    threading.Thread(target=job, daemon=True).start()


def error_of(job: Job) -> str:
    """Runs a job, and returns its exception, or an empty string."""
    try:
        job()
    except Exception as error:
        return repr(error)
    return ""
