"""The cells that use plain JSON: an application, and a waiter for a lock."""

import json

from cell import RENEWAL_SECONDS, REOPEN_SECONDS, TTL_SECONDS, Cell, Request, serve
from gateway import Gateway, encode

LOCK_TTL_SECONDS = 3600


def start(cell: Cell) -> Request | None:
    gateway = Gateway(cell.endpoints[0])
    if cell.name.startswith("json-lock/"):
        start_waiter(cell, gateway)
        return None
    return start_application(cell, gateway)


def start_application(cell: Cell, gateway: Gateway) -> Request:
    lease = gateway.call("lease/grant", TTL=TTL_SECONDS)["ID"]
    written = gateway.call("kv/put", key=encode(f"lease/{cell.name}"), lease=lease)
    revision = int(written["header"]["revision"])

    def watch() -> None:
        nonlocal revision
        watcher = {"key": encode("tick"), "start_revision": revision + 1}
        for message in map(json.loads, gateway.stream("watch", create_request=watcher)):
            if "result" not in message or message["result"].get("canceled"):
                raise RuntimeError(message)
            for event in message["result"].get("events", []):
                revision = int(event["kv"]["mod_revision"])
                cell.report("event", int(event["kv"]["version"]))
        raise EOFError("the watch has ended")

    def request(number: int) -> None:
        if number % 2 == 0:
            gateway.call("kv/put", key=encode(f"put/{cell.name}/{number}"))
        else:
            gateway.call("kv/range", key=encode(f"key/{number}"))

    cell.repeat(watch, REOPEN_SECONDS, failure="ended")
    cell.repeat(lambda: gateway.call("lease/keepalive", ID=lease), RENEWAL_SECONDS, failure="note")
    return request


def start_waiter(cell: Cell, gateway: Gateway) -> None:
    """The lock is never released, so the waiter's call must not end."""
    name = encode(f"lock/{cell.name}")
    holder = gateway.call("lease/grant", TTL=LOCK_TTL_SECONDS)["ID"]
    waiter = gateway.call("lease/grant", TTL=LOCK_TTL_SECONDS)["ID"]
    gateway.call("lock/lock", name=name, lease=holder)

    def wait() -> None:
        gateway.stream("lock/lock", name=name, lease=waiter)
        raise RuntimeError("the lock has two holders")

    cell.repeat(wait, REOPEN_SECONDS, failure="ended")


serve(start)
